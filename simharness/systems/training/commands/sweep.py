"""`simharness training sweep`: seeds of jobs and schedules, under both strategies and both data policies (training design, 17)."""

import argparse
import os
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final

from simharness.bundle.files import check_output_file, structured_io, write_file
from simharness.cli import formatting, progress
from simharness.cli.arguments import refuse_with
from simharness.cli.exit_codes import INCONCLUSIVE
from simharness.cli.seed_options import chosen_seeds
from simharness.cli.sweep_command import exit_code, what_is_wrong
from simharness.model.errors import UsageError, choose
from simharness.model.records import MutationRecord
from simharness.model.scenario import Scenario
from simharness.model.units import NS_PER_S
from simharness.registry import KINDS
from simharness.run import Run, simulate
from simharness.scenario.emit import emit
from simharness.sweep.resumable import rows
from simharness.sweep.row_file import RowFile
from simharness.systems.training.commands.inputs import require_numpy
from simharness.systems.training.config import POLICIES, STRATEGIES
from simharness.systems.training.report.first_failure import stopped, way_on
from simharness.systems.training.report.report_schema import MAX_RATIO_PPM, SweepRow
from simharness.systems.training.schedules import MAX_WORKERS, Case, scenario_of
from simharness.systems.training.sweep import Row, Space, Totals, report, row_of

_SHOWN: Final = 20
_MARK: Final = "# A case of the sweep of training"
_LEFT_OUT: Final = ("kind", "weights", "momentum", "consumed", "pre", "post", "digests", "digest", "base", "candidates")


def run(args: argparse.Namespace) -> int:
    """Run every case that the row file does not hold yet; or show or write the one that is named."""
    first, last = chosen_seeds(args)
    require_numpy()
    space = _space(args)
    if args.trace or args.emit is not None:
        refuse_with(args, "--trace" if args.trace else "--emit", "out", "jobs")
        return _one(args, space, first, last)
    totals, pulse = Totals(), progress.Pulse()
    total = (last - first) * space.runs_a_seed
    items = ((case, space) for case in _cases(space, first, last))
    out = nullcontext() if args.out is None else RowFile(Path(args.out), begins="seed", form=SweepRow)
    with out as file:
        jobs = args.jobs or os.cpu_count() or 1
        found = rows(items, _row, jobs, file=file, fields=_fields, dask=args.dask)
        for place, row in enumerate(found, 1):
            totals.add(row)
            pulse.tell(f"sweeping: {place} of {total}, {len(totals.failing)} failing")
    progress.tell("")
    _report(args, totals)
    return _code(totals)


def _space(args: argparse.Namespace) -> Space:
    """Return what is swept.

    Raises:
        UsageError: If a name or a number is none.
    """
    strategies = [choose(name, STRATEGIES, what="strategy", field="--strategy") for name in args.strategy]
    policies = [choose(name, POLICIES, what="policy", field="--policy") for name in args.policy]
    most = args.max_workers or MAX_WORKERS
    if most > MAX_WORKERS:
        raise UsageError("--max-workers", f"from 1 to {MAX_WORKERS}")
    return Space(
        strategies=tuple([name for name in STRATEGIES if name in (strategies or STRATEGIES)]),
        policies=tuple([name for name in POLICIES if name in (policies or POLICIES)]),
        most_workers=most,
        twice=args.twice,
    )


def _cases(space: Space, first: int, last: int) -> Iterator[Case]:
    for seed in range(first, last):
        yield from space.cases(seed)


def _one(args: argparse.Namespace, space: Space, first: int, last: int) -> int:
    """Show the timeline of one case, write its scenario, or both.

    Raises:
        InputError: If the options name more than one.
    """
    cases = list(_cases(space, first, min(last, first + 2)))
    if len(cases) != 1:
        rule = "wants one run: --seed S --strategy NAME --policy NAME"
        raise UsageError("--trace" if args.trace else "--emit", rule)
    (case,) = cases
    scenario = scenario_of(case, space.mix)
    if args.emit is not None:
        _write(Path(args.emit), case, scenario)
    row = row_of(case, space, KINDS)
    traced = list(timeline(simulate(scenario, KINDS, catch_abort=True))) if args.trace else []
    if args.json:
        formatting.print_json(row | ({"timeline": traced} if args.trace else {}))
    else:
        for line in traced:
            print(line)
        steps = formatting.count(row["steps"], "step")
        print(f"{row['outcome']:<12} {steps}, {row['discriminating']} discriminating, digest {row['digest']}")
        for place, note in enumerate(row["notes"]):
            print(f"{'' if row['outcome'] == 'Abort' and not place else 'failed':<12} {note}")
        _print_way_on([row])
    totals = Totals()
    totals.add(row)
    return _code(totals)


def timeline(played: Run) -> Iterator[str]:
    """Yield a line for each fault and each record of the job, digests and vectors left out; for what stopped it the last line."""
    for record in played.ordered.events:
        if isinstance(record, MutationRecord):
            mutation = record.event["mutation"]
            yield _line(record.virtual_time_ns, "-", str(mutation["kind"]), mutation, ("kind", "at_ns"))
        elif str(record.event["kind"]).startswith("Train"):
            yield _line(record.virtual_time_ns, record.host_id or "-", record.event["kind"], record.event, _LEFT_OUT)
    abort = stopped(played)
    if abort is not None:
        yield _line(abort.at_ns, abort.host or "-", "Abort", {"rule": abort.rule, "detail": abort.detail}, ())


def _line(at_ns: int, host: str, kind: str, fields: Mapping[str, Any], left_out: tuple[str, ...]) -> str:
    said = " ".join([f"{name}={_shown(value)}" for name, value in fields.items() if name not in left_out])
    return f"{at_ns / NS_PER_S:10.6f} s  {host:<4} {kind:<16} {said}"


def _shown(value: Any) -> str:
    if isinstance(value, list | tuple):
        return "[" + " ".join(map(_shown, value)) + "]"
    if isinstance(value, Mapping):
        return "{" + " ".join(map(_shown, value.values())) + "}"
    return str(value)


def _print_way_on(rows: list[Row]) -> None:
    """Say how to go on from a run that a guard of production has stopped."""
    said = way_on([rule for row in rows if row["outcome"] == "Abort" for rule in row["failed"]])
    if said:
        print(f"to go on     {said}")


def _write(place: Path, case: Case, scenario: Scenario) -> None:
    """Write the scenario of a case, in the place of nothing but another such file."""
    check_output_file(place, lambda data: data.startswith(_MARK.encode()), by="training sweep --emit", field="--emit")
    about = f"{_MARK}, {case.strategy}, {case.policy}, seed {case.seed}.\n#\n"
    header = "# reproduces: a run of the sweep, with the same events digest\n# expected: pass-now\n# extends: none\n\n"
    with structured_io(place):
        place.parent.mkdir(parents=True, exist_ok=True)
        write_file(place, (about + header + emit(scenario)).encode())


def _row(item: tuple[Case, Space]) -> Row:
    return row_of(*item, KINDS) | _fields(item)


def _fields(item: tuple[Case, Space]) -> Row:
    """Return the fields that identify a row. A case that ran once must not pass for one that ran twice."""
    case, space = item
    return case._asdict() | ({"twice": True} if space.twice else {})


def _report(args: argparse.Namespace, totals: Totals) -> None:
    """Say what it came to; the first line says what is wrong."""
    found = dict(report(totals))
    if args.json:
        formatting.print_json(found)
        return
    runs = ", ".join([f"{count} {name}" for name, count in found["runs"].items()])
    wrong = f"{formatting.count(found['violations'], 'violation')}, {formatting.count(found['stalls'], 'stall')}"
    verdict = what_is_wrong(totals.outcomes) or ("inconclusive" if totals.doubts else "clean")
    print(f"{verdict:<12} {runs}: {wrong}")
    rolled = formatting.count(found["rollbacks"], "rollback")
    print(f"steps        {found['steps']}, {rolled}, worst {_ratio(totals)} of the tolerance")
    print(f"discriminate {totals.discriminating} of {totals.several} runs with several workers")
    for strategy, counts in found["counters"].items():
        print(f"{strategy:<12} {', '.join([f'{count} {name}' for name, count in counts.items()])}")
    print(f"coverage     {totals.coverage}")
    for doubt in totals.doubts if _code(totals) == INCONCLUSIVE else ():
        print(f"inconclusive since {doubt}")
    for row in totals.failing[:_SHOWN]:
        print(f"{row['outcome']:<12} {row['replay']}  {(row['notes'] or [row['outcome']])[0]}")
    _print_way_on(totals.failing)


def _ratio(totals: Totals) -> str:
    whole, rest = divmod(totals.ratio_ppm, 1_000_000)
    return f"{'at least' if totals.ratio_ppm >= MAX_RATIO_PPM else 'at'} {whole}.{rest // 1_000:03d}"


def _code(totals: Totals) -> int:
    return exit_code(totals.outcomes, inconclusive=bool(totals.doubts))
