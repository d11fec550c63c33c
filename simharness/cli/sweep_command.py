"""`simharness sweep`: the scenarios of many seeds, at full engine speed on every core, without Hypothesis."""

import argparse
import os
import shlex
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

from simharness.bundle.files import check_writable, write_file
from simharness.cli import arguments, formatting, progress
from simharness.cli.default_paths import SWEEPS, default_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.seed_options import add_seed_options, chosen_seeds
from simharness.model.execution import BUDGET_RULES, RUNAWAY
from simharness.model.safe_repr import describe_exception, printable
from simharness.model.scenario import Scenario
from simharness.properties.failures import run_command, with_hash_seed
from simharness.properties.vacuity import missed_goals
from simharness.registry import KINDS
from simharness.scenario.emit import emit
from simharness.shrink.shrinker import Shrinker
from simharness.sweep.process_comparison import Comparison, compare_processes
from simharness.sweep.pytest_setup import goals_of_setup
from simharness.sweep.row_file import RowFile
from simharness.sweep.run_seeds import Task, rows
from simharness.sweep.seed_run import Row, RowForm, Totals


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument(
        "target",
        metavar="SPACE",
        help="the name of a library property, a scenario file, or a property (tests/test_x.py::TestX)",
    )
    add_seed_options(parser)
    parser.add_argument("--stop-at-first", action="store_true", help="end with the first seed that fails")
    parser.add_argument("--shrink", action="store_true", help="shrink the first failing scenario")
    arguments.add_overrides(parser)


def run(args: argparse.Namespace) -> int:
    """Run every seed that the row file does not hold yet; report over all of them."""
    first, last = chosen_seeds(args)
    task = Task(args.target, tuple(args.bug), tuple(args.option))
    task.check()
    totals = Totals()
    totals.goals |= goals_of_setup(task.target)
    check_writable(SWEEPS.joinpath("x.toml"))
    out = nullcontext() if args.out is None else RowFile(Path(args.out), form=RowForm)
    with (
        out as file,
        progress.bar("sweeping", last - first, hidden=args.json) as show,
        closing(rows(task, first, last, args.jobs or os.cpu_count() or 1, file, args.dask)) as found,
    ):
        for row in found:
            totals.add(row)
            failing = totals.first_failing
            if failing is not None and args.stop_at_first:
                break
            if failing == row and not (args.json or sys.stderr.isatty()) and totals.seeds < last - first:
                progress.step(f"seed {row['seed']} is {row['outcome']}; the sweep goes on")  # a log has no bar
            failure = "" if failing is None else f", seed {failing['seed']} is {failing['outcome']}"
            show(totals.seeds, f"{totals.seeds} of {last - first}{failure}")
    difference = _compare_processes(task, totals)
    _report(args, task, totals, difference, resumed=0 if file is None else min(file.rows_read, totals.seeds))
    return FAILED if difference.lines else exit_code(totals.outcomes, inconclusive=totals.is_inconclusive)


def _compare_processes(task: Task, totals: Totals) -> Comparison:
    """Return how the first failing seed, or else the first seed, differs between processes."""
    row = totals.first_failing or totals.first
    if row is None:
        return Comparison()
    example = task.example_of(row)
    comparison = compare_processes(example.scenario, example.limits, has_failed=_shown_by_file(row))
    lines = comparison.lines
    return comparison._replace(lines=lines and (f"seed {row['seed']}: {lines[0]}", *lines[1:]))


def _print_comparison(comparison: Comparison) -> None:
    for index, line in enumerate(comparison.lines):
        print(f"{'' if index else 'differs':<13}{printable(line)}")
    if comparison.left_out:
        print(f"left out     {printable(comparison.left_out)}")


def _report(args: argparse.Namespace, task: Task, totals: Totals, difference: Comparison, *, resumed: int) -> None:
    """Print the result. The first line names the failure and the bugs that were switched on."""
    first = totals.first_failing
    differs = difference.lines
    report: dict[str, Any] = {
        "space": task.name,
        "bugs": task.overrides.bugs,
        "options": task.overrides.options,
        "seeds": totals.seeds,
        "resumed": resumed,
        "outcomes": dict(sorted(totals.outcomes.items())),
        "verdicts": dict(sorted(totals.verdicts.items())),
        "faults": dict(sorted(totals.faults.items())),
        "silent": totals.silent,
        "untested": missed_goals(totals.goals),
        "differs": differs,
        "left_out": difference.left_out,
        "first_failing": first,
    }
    if args.json:
        if first is not None:
            report["first_failing"] = first | {"replay": _write_scenario(args, task, first, difference)[0]}
        formatting.print_json(report)
        return
    wrong = what_is_wrong({"Diverged": 1} if differs else totals.outcomes)
    verdict = wrong or ("inconclusive" if totals.is_inconclusive else "clean")
    print(f"{verdict:<12} {task.name}, {formatting.count(totals.seeds, 'seed')}{_switched_on(task)}")
    print(f"outcomes     {_counts(totals.outcomes)}")
    print(f"verdicts     {_counts(totals.verdicts)}")
    if resumed:
        print(
            f"resumed      {resumed} of these rows were in {printable(args.out)} already; remove it to run them again"
        )
    if totals.faults:
        print(f"effects      {_counts(totals.faults)}")
    for kind in totals.silent:
        print(f"silent       {kind} was injected and never had an effect")
    for line in () if wrong else missed_goals(totals.goals):
        print(f"untested     {printable(line)}")
    _print_comparison(difference)
    if not wrong and totals.undecided is not None:
        print(
            f"undecided    seed {totals.undecided['seed']} is the first with an Inconclusive verdict, so the exit code is 3"
        )
        print(
            f"look at      {shlex.join(['simharness', 'run', _write_scenario(args, task, totals.undecided, Comparison())[1]])}"
        )
    if first is not None:
        print(f"first        seed {first['seed']}: {_what_failed(first)}", flush=True)  # shrinking may take long
        print("\n".join(_replay_lines(first, *_write_scenario(args, task, first, difference))))


def _what_failed(row: Row) -> str:
    """Return the first verdict that is Fail, or else the outcome of the run."""
    failed = row.get("failed", ())
    if row["outcome"] == "Inconclusive":
        return "an Inconclusive verdict"
    if not failed:
        rule = row.get("error", {}).get("rule", "two runs of it differ")
        return printable(f"the assert in {row['failed_assert']}" if "failed_assert" in row else rule)
    about = "" if failed[0]["peer"] is None else f" about {failed[0]['peer']}"
    return printable(f"{failed[0]['name']} {failed[0]['kind']}{about}")


def what_is_wrong(outcomes: Mapping[str, int]) -> str:
    """Return the worst that a sweep has found, in words; empty if no run failed. Outcomes are counted by name."""
    names = {"Diverged": "lost determinism", "Fail": "violation", "Abort": "abort"}
    return next((text for outcome, text in names.items() if outcomes.get(outcome)), "")


def _switched_on(task: Task) -> str:
    options, bugs = "".join(f", {text}" for text in task.overrides.options), task.overrides.bugs
    return options + (f", bugs switched on: {', '.join(bugs)}" if bugs else "")


def _counts(counts: Any) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items())) or "none"


def _write_scenario(args: argparse.Namespace, task: Task, row: Row, difference: Comparison) -> tuple[str, str]:
    """Write the scenario of a row that is no Pass, shrunk on request; return the command that replays it, and the file."""
    example = task.example_of(row)
    origin, limits = example.origin(), example.limits
    scenario = origin.with_limits(example.scenario)
    if example.failed_assert is not None and not args.json:
        print(f"error        {printable(describe_exception(example.failed_assert))}")
    stem = f"{task.name if task.is_registered else default_name(task.target)}-{row['seed']}"
    shown_by_file = _shown_by_file(row)
    about = f"# Seed {row['seed']} of {task.name}.\n#\n# reproduces: {_what_failed(row)}\n"
    expected = "fail-until-fix" if shown_by_file else "pass-now"
    header = f"{about}# expected: {expected}\n# extends: none\n\n"

    def write(name: str, failing: Scenario) -> Path:
        path = SWEEPS.joinpath(f"{name}.toml")
        write_file(path, (header + emit(failing, brief=True)).encode())
        return path

    place = write(stem, scenario)
    if args.shrink and shown_by_file and not difference.lines:  # else it may not fail in this process
        with progress.bar("shrinking", hidden=args.json) as show:
            shrinker = Shrinker(
                scenario, KINDS, origin=origin, limits=limits, progress=lambda now: show(now.runs, f"{now.runs} runs")
            )
            try:
                shrunk = shrinker.run()
            except KeyboardInterrupt:
                print(f"so far       {write(f'{stem}-shrunk', shrinker.so_far().scenario)}", file=sys.stderr)
                raise
        place = write(f"{stem}-shrunk", shrunk.scenario)
        if not args.json:
            sizes = f"from {formatting.describe_size(scenario)} to {formatting.describe_size(shrunk.scenario)}"
            print(f"shrunk       {sizes}{'' if shrunk.complete else '; stopped at its limit'}")
    if shown_by_file:
        replay = run_command(str(place), limits if row.get("error", {}).get("rule") in BUDGET_RULES else RUNAWAY)
        if difference.lines:
            replay = with_hash_seed(replay, difference.hash_seeds)
            replay += "  # not shrunk; use `shrink` in place of `run`" if args.shrink else ""
        return replay, str(place)
    words = ["simharness", "sweep", task.target, "--seed", str(row["seed"]), *task.overrides.words()]
    return shlex.join(words) + ("  (not shrunk: no assertion of the file shows it)" if args.shrink else ""), str(place)


def _shown_by_file(row: Row) -> bool:
    """Tell whether a run of the file shows the failure. It shows no difference between two runs, and no `assert` of a rule."""
    return row["outcome"] == "Abort" or (row["outcome"] == "Fail" and bool(row.get("failed")))


def _replay_lines(row: Row, replay: str, file: str) -> Iterator[str]:
    """Yield the commands that show the failure again. If one run of the file does not show it, add commands that compare runs."""
    yield f"replay       {replay}"
    if _shown_by_file(row):
        return
    if row["outcome"] == "Fail":
        yield f"look at      {shlex.join(['simharness', 'view', file])}  (the run until the assert)"
        return
    bundle = str(Path(file).with_suffix(""))
    run, again = ["simharness", "run", file, "--out", bundle], ["simharness", "replay", bundle]
    yield f"look at      {shlex.join(run)}; {shlex.join(again)}  (which shows the first difference)"


def exit_code(outcomes: Mapping[str, int], *, inconclusive: bool) -> int:
    """Return the exit code of a sweep. `inconclusive` counts only if no run failed."""
    if outcomes.get("Fail") or outcomes.get("Diverged"):
        return FAILED
    if outcomes.get("Abort"):
        return ABORTED
    return INCONCLUSIVE if inconclusive else PASSED
