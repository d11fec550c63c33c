"""`simharness sweep`: runs the seeds of a target on every core."""

import argparse
import shlex
import sys
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from simharness.cli import arguments, formatting, progress
from simharness.cli.arguments import refuse_with
from simharness.cli.default_paths import SWEEPS, default_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.search.coverage.counters import ignored_counts
from simharness.search.coverage.fault_coverage import FaultCoverage, not_tried_lines
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.program_report import ignored_lines
from simharness.search.replay_commands import with_hash_seed
from simharness.search.result_record import FILES_UNSEEN
from simharness.search.workers import available_cores
from simharness.simulator.bundle.files import check_output_file, check_writable, write_file
from simharness.simulator.plugins import registry
from simharness.simulator.process_formats.program_events import PROGRAM_FILES_UNSEEN
from simharness.support.errors import UsageError
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_S, U63_MAX
from simharness.sweep.row_file import RowFile
from simharness.sweep.run_seeds import RunId, Task, merged_rows, rows
from simharness.sweep.service_target import ServiceTarget
from simharness.sweep.target import FILE_MARK, RunFile, ShrinkInterrupted, SweepRow, SweepTarget, Totals, describe

_HEADLINES: Final = {"Diverged": "lost determinism", "Fail": "violation", "Abort": "abort"}
"""From the worst outcome on."""


class _Summary(NamedTuple):
    """The result of a sweep."""

    totals: Totals
    comparison: Comparison
    uncovered: list[str] | None
    """The gaps of the coverage; None if it was not checked."""
    resumed: int
    """The number of rows that came from the row file."""
    seconds: int
    fault_coverage: list[FaultCoverage]
    """For a service test: the single faults that it has tried. Each shard has its own entry."""

    @property
    def failure(self) -> str:
        """The worst failure in words; empty if there is none."""
        outcomes = ["Diverged"] if self.comparison.lines else self.totals.outcomes
        return next((text for outcome, text in _HEADLINES.items() if outcome in outcomes), "")

    @property
    def exit_code(self) -> int:
        """The exit code of the command."""
        if self.failure:
            return ABORTED if self.failure == _HEADLINES["Abort"] else FAILED
        return INCONCLUSIVE if self.totals.is_inconclusive or self.uncovered else PASSED


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    add = parser.add_argument
    add(
        "target",
        metavar="TARGET",
        help="scenario file, pytest id of a property, or registered name",
    )
    add("--seeds", metavar="A..B", help="run the seeds from A up to, but not including, B")
    add("--seed", type=arguments.unsigned, metavar="S", help="run only this seed")
    arguments.add_overrides(parser)
    add("--jobs", type=arguments.small_count, metavar="N", help="number of worker processes (default: one per core)")
    add(
        "--dask",
        nargs="?",
        const="",
        metavar="ADDRESS",
        help="run on this Dask scheduler (default: start a local cluster)",
    )
    add("--out", metavar="FILE", help="write one JSON line per run; resume if the file exists")
    add("--shard", metavar="I/K", help="run only the seeds with seed mod K = I")
    add("--merge", metavar="FILE", nargs="+", help="report on the --out files of all shards")
    add("--twice", action="store_true", help="run every seed twice to check determinism (default: 1 in 20)")
    add("--fail-unreached", action="store_true", help="print coverage counters; exit with 3 if a required one is 0")
    add("--stop-at-first", action="store_true", help="stop at the first failing run")
    add("--shrink", action="store_true", help="shrink the first failing run")
    add("--trace", action="store_true", help="with --seed: print the run's events")
    add("--emit", metavar="FILE", help="with --seed: write the run as a scenario file")


def run(args: argparse.Namespace) -> int:
    """Run every seed that the row file does not have yet, and report on all of them."""
    seeds = _seeds(args)
    task = Task(args.target, tuple(args.bug), tuple(args.option), args.twice)
    target = task.load()
    _check_options(args, target)
    check_writable(SWEEPS.joinpath("x.toml"))
    started_ns = time.monotonic_ns()
    totals, resumed = _sweep(args, task, seeds)
    seconds = (time.monotonic_ns() - started_ns) // NS_PER_S
    is_large = target.coverage_from_seeds is not None and totals.seeds >= target.coverage_from_seeds
    uncovered = target.coverage_gaps(totals) if args.fail_unreached or is_large else None
    tried = target.fault_coverage() if isinstance(target, ServiceTarget) else []
    summary = _Summary(totals, _compare_processes(target, totals), uncovered, resumed, seconds, tried)
    trace = list(target.trace(totals.first)) if args.trace and totals.first else []
    if args.emit is not None and totals.first:
        _emit(target, totals.first, Path(args.emit))
    if args.json:
        formatting.print_json(_as_json(args, target, summary) | ({"trace": trace} if args.trace else {}))
    else:
        sys.stdout.writelines(f"{line}\n" for line in trace)
        _print_summary(args, target, summary)
    return summary.exit_code


# --- the arguments ---------------------------------------------------------------------------------------------------


def _seeds(args: argparse.Namespace) -> range:
    """Return the seeds of `--seeds` or `--seed`. With `--shard`, return only the seeds of that shard."""
    if (args.seeds is None) == (args.seed is None):
        raise UsageError("--seeds", "give either --seeds A..B or --seed S")
    text = str(args.seed) if args.seeds is None else args.seeds
    low, dots, high = text.partition("..")
    try:
        first = int(low, 0)
        last = int(high, 0) if dots else first + 1
    except ValueError:
        first, last = 0, 0
    if not 0 <= first < last <= 1 << 64:
        rule = f"{text!r} is not a range of seeds; write A..B with 0 <= A < B <= 2**64, B excluded, or one seed"
        raise UsageError("--seeds", rule)
    index, count = _shard(args.shard)
    seeds = range(first + (index - first) % count, last, count)
    if not seeds:
        raise UsageError("--shard", "has none of the seeds; use fewer shards")
    return seeds


def _shard(text: str | None) -> tuple[int, int]:
    if text is None:
        return 0, 1
    index, _, count = text.partition("/")
    if not (index.isdecimal() and count.isdecimal() and int(index) < int(count) <= U63_MAX):
        raise UsageError("--shard", f"{text!r} is not a shard; write I/K with 0 <= I < K")
    return int(index), int(count)


def _check_options(args: argparse.Namespace, target: SweepTarget) -> None:
    """Refuse options that would have no effect, before anything runs."""
    if args.merge:
        refuse_with(args, "--merge", "jobs", "dask", "out", "shard")
    if args.trace or args.emit is not None:
        if args.seed is None or len(target.cases) > 1:
            options = "".join([f" --option {target.name}.{option}=VALUE" for option in target.case_options])
            field = "--trace" if args.trace else "--emit"
            raise UsageError(field, f"needs exactly one run: --seed S{options}")
        if args.emit is not None:
            check_output_file(
                Path(args.emit), lambda data: data.startswith(FILE_MARK.encode()), by="sweep", field="--emit"
            )


# --- the runs --------------------------------------------------------------------------------------------------------


def _sweep(args: argparse.Namespace, task: Task, seeds: range) -> tuple[Totals, int]:
    """Return the totals of all rows, and how many rows came from the row file."""
    totals, pulse = Totals(requires_effect=task.target().requires_effect), progress.Pulse()
    totals.goals |= task.target().goals()
    count = ((seeds[-1] - seeds[0]) // seeds.step + 1) * len(task.target().cases)  # `len` is limited to 63 bits
    is_log = not (args.json or sys.stderr.isatty())
    out = nullcontext() if args.out is None else RowFile(Path(args.out), task.header(_shard(args.shard)))
    with out as file, progress.bar("sweeping", count, hidden=args.json) as show:
        if args.merge:
            source = merged_rows(task, seeds, [*map(Path, args.merge)])
        else:
            source = rows(task, seeds, args.jobs or available_cores(), file, args.dask)
        with closing(source):
            for row in source:
                totals.add(row)
                if totals.failing and args.stop_at_first:
                    break
                failure = "".join([f"{_title(first)} is {first['outcome']}" for first in totals.failing[:1]])
                state = ", ".join(filter(None, [f"{totals.runs} of {count}", failure]))
                show(totals.runs, state)
                if is_log:  # a log has no bar
                    if totals.failing and totals.failing[0] is row and totals.runs < count:
                        progress.step(f"{failure}; the sweep continues")
                    pulse.tell(f"sweeping: {state}")
    return totals, 0 if file is None else min(file.rows_read, totals.runs)


def _compare_processes(target: SweepTarget, totals: Totals) -> Comparison:
    """Return how the first failing run, or else the first run, differs between processes."""
    row = totals.failing[0] if totals.failing else totals.first
    assert row is not None, "a sweep has at least one seed"
    comparison = target.compare_processes(row)
    lines = comparison.lines
    return comparison._replace(lines=lines and (f"{_title(row)}: {lines[0]}", *lines[1:]))


def _emit(target: SweepTarget, row: SweepRow, path: Path) -> None:
    file = target.file_of(row)
    if file is None:
        raise UsageError("--emit", f"{target.name} has no scenario files")
    write_file(path, file.text.encode())


# --- the report ------------------------------------------------------------------------------------------------------


def _as_json(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> dict[str, Any]:
    totals = summary.totals
    first = totals.failing[0] if totals.failing else None
    return {
        "target": printable(target.name),
        "bugs": target.overrides.bugs,
        "options": args.option,
        **({"warnings": target.warnings} if target.warnings else {}),
        "seeds": totals.seeds,
        "runs": totals.runs,
        "resumed": summary.resumed,
        "digest": totals.digest,
        "outcomes": _sorted(totals.outcomes),
        "verdicts": _sorted(totals.verdicts),
        "failed": _sorted(totals.failed),
        "faults": _sorted(totals.faults),
        "sums": _sorted(totals.sums),
        "maxima": _sorted(totals.maxima),
        "counters": {case: _sorted(counters) for case, counters in totals.counters.items()},
        "faults_without_effect": totals.faults_without_effect,
        "fault_coverage": msgspec.to_builtins(summary.fault_coverage),
        "untested": totals.untested,
        "uncovered": summary.uncovered,
        "differs": summary.comparison.lines,
        "left_out": summary.comparison.left_out,
        "first_failing": first and first | {"replay": _reproduce(args, target, first, summary.comparison)["replay"]},
    }


def _sorted(counts: Mapping[str, int]) -> dict[str, int]:
    return {name: min(count, U63_MAX) for name, count in sorted(counts.items())}  # a file may state any figure


def _print_summary(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    """Print the result. The first line names the failure, and the bugs that were switched on."""
    totals = summary.totals
    headline = summary.failure or ("clean" if summary.exit_code == PASSED else "inconclusive")
    subject = [target.name, formatting.count(totals.seeds, "seed")]
    subject += [formatting.count(totals.runs, "run")] if totals.runs != totals.seeds else []
    subject += [*args.option, *target.warnings]
    subject += [f"bugs switched on: {', '.join(target.overrides.bugs)}"] if target.overrides.bugs else []
    _print(headline, ", ".join(subject))
    for label, counts in (("outcomes", totals.outcomes), ("verdicts", totals.verdicts), ("effects", totals.faults)):
        _print(label, _counts(counts))
    for label, figures in (("failed", totals.failed), ("sums", totals.sums), ("maxima", totals.maxima)):
        _print(label, ", ".join(f"{name}: {value}" for name, value in sorted(figures.items())))
    _print("digest", totals.digest)
    if summary.resumed:
        _print("resumed", f"{summary.resumed} of these rows were in {args.out} already; remove it to run them again")
    elif summary.seconds and totals.runs >= summary.seconds and not args.merge:
        _print("speed", f"{totals.runs // summary.seconds} runs/s")
    _print_coverage(args, target, summary)
    for index, line in enumerate(summary.comparison.lines):
        _print("" if index else "differs", line)
    _print("left out", summary.comparison.left_out)
    if totals.failing:
        _print_failures(args, target, summary)
    elif not summary.failure and (row := totals.undecided) is not None:
        _print("undecided", f"{_title(row)} is the first with an Inconclusive verdict, so the exit code is 3")
        if (file := target.file_of(row)) is not None:
            _print("look at", shlex.join(["simharness", "run", _write(target, row, file)]))


def _print_coverage(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    totals = summary.totals
    for coverage in summary.fault_coverage:
        for index, line in enumerate((*coverage.lines("--seeds"), *not_tried_lines(coverage.not_tried))):
            _print("" if index else "tried", line)
    if summary.uncovered is not None:
        for case, counters in totals.counters.items():
            _print(case or "counters", _counts(counters))
        for gap in summary.uncovered:
            _print("uncovered", gap)
        _print("coverage", "" if summary.uncovered else "every required counter was reached")
    elif target.coverage_from_seeds is not None and args.seed is None:
        _print("coverage", f"not checked: that needs {target.coverage_from_seeds} seeds, or --fail-unreached")
    for kind in totals.faults_without_effect:
        remark = "" if target.requires_effect(kind) else "; the property does not require one"
        _print("no effect", f"{kind} was injected and never had an effect{remark}")
    for line in () if summary.failure else totals.untested:
        _print("untested", line)
    all_counters = sum(totals.counters.values(), Counter[str]())
    _print("warning", FILES_UNSEEN if all_counters[f"event:{PROGRAM_FILES_UNSEEN}"] else "")
    for line in ignored_lines(ignored_counts(all_counters)):
        _print("ignored", line)


def _print_failures(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    first, *others = summary.totals.failing
    for row in others:
        _print("also", f"{_title(row)}: {describe(row)}")
    _print("first", f"{_title(first)}: {describe(first)}")
    _print_lines(target.explain(first))
    sys.stdout.flush()  # shrinking may take long
    for label, text in _reproduce(args, target, first, summary.comparison).items():
        _print(label, text)


def _print(label: str, text: str) -> None:
    """Print a line of the summary, unless it has no text."""
    if text:
        _print_lines([f"{label:<12} {text}"])


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        print(printable(line))


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


def _title(row: SweepRow) -> str:
    return str(RunId(row["seed"], row["case"]))


# --- the files of a failure ------------------------------------------------------------------------------------------


def _reproduce(args: argparse.Namespace, target: SweepTarget, row: SweepRow, comparison: Comparison) -> dict[str, str]:
    """Write the file of a failing run, shrunk on request. Return the lines that show the failure again, by their label."""
    file = target.file_of(row)
    path = "" if file is None else _write(target, row, file)
    if file is None or (replay := target.replay_command(row, path)) is None:
        again = target.sweep_command(row["seed"], row["case"], *(["--twice"] if args.twice else []))
        if row.get("trial"):  # its faults follow from the rows before it
            words = [f"--seeds={args.seeds}", *[f"--shard={args.shard}"] * bool(args.shard), *["--twice"] * args.twice]
            again = shlex.join(
                ["simharness", "sweep", target.name, *words, *target.overrides.words(), "--stop-at-first"]
            )
        note = "  (not shrunk: no assertion of the file shows it)" if args.shrink else ""
        return {"replay": again + note, "look at": path and _inspection(row, path)}
    if comparison.lines:  # it may not fail in this process, so it cannot shrink here
        note = "  # not shrunk; use `shrink` in place of `run`" if args.shrink else ""
        return {"replay": with_hash_seed(replay, comparison.hash_seeds) + note}
    shrunk = _shrink(args, target, row) if args.shrink else None
    if shrunk is None:
        return {"replay": replay}
    return {
        "shrunk": f"from {_size(file)} to {_size(shrunk)}{'' if shrunk.is_complete else '; stopped at its limit'}",
        "replay": target.replay_command(row, _write(target, row, shrunk, "-shrunk")) or replay,
    }


def _size(file: RunFile) -> str:
    if file.scenario is None:
        return formatting.count(file.faults, "entry", "entries")
    return formatting.describe_size(file.scenario)


def _shrink(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> RunFile | None:
    with progress.bar("shrinking", hidden=args.json) as show:
        try:
            return target.shrink(row, lambda runs: show(runs, f"{runs} runs"))
        except ShrinkInterrupted as interrupt:
            print(f"so far       {_write(target, row, interrupt.smallest, '-shrunk')}", file=sys.stderr)
            raise


def _write(target: SweepTarget, row: SweepRow, file: RunFile, suffix: str = "") -> str:
    """Write the file of a run, and return its path."""
    is_registered = registry.plugin_with("targets", target.name) or registry.plugin_with("properties", target.name)
    parts = [target.name if is_registered else default_name(target.name), str(row["seed"]), *row["case"].values()]
    path = SWEEPS.joinpath(f"{'-'.join(parts)}{suffix}.toml")
    write_file(path, file.text.encode())
    return str(path)


def _inspection(row: SweepRow, path: str) -> str:
    """Return the commands that help with a failure that one run of its file does not show."""
    if row["outcome"] == "Fail":
        return f"{shlex.join(['simharness', 'view', path])}  (the run until the assert)"
    bundle = str(Path(path).with_suffix(""))
    first, second = ["simharness", "run", path, "--out", bundle], ["simharness", "replay", bundle]
    return f"{shlex.join(first)}; {shlex.join(second)}  (which shows the first difference)"
