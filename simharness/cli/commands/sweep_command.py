"""`simharness sweep`: run a target with many seeds in parallel, and summarise the results.

The target is a scenario file, a property, a service test or a name that a system has registered.
It may have several cases (combinations of options), and each seed runs once per case. Every run
yields a row, and `Totals` adds the rows up. With `--out`, rows are also saved in a row file, so that
a sweep can be resumed, or split into shards and merged later.

The `sweep` package executes the runs. This module parses the options, prints the summary, and
writes the scenario file and the command that reproduce the first failure.
"""

import argparse
import shlex
import sys
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import closing, nullcontext, suppress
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
"""The headline for each failing outcome, worst first. "Diverged" means that two runs of a seed differ."""
_SEED_LIMIT: Final = 2**64


class _Summary(NamedTuple):
    """The result of a sweep."""

    totals: Totals
    comparison: Comparison
    """The result of repeating one run in fresh processes. It has `lines` only if they differed."""
    uncovered: list[str] | None
    """The required coverage that no run reached, or None if coverage was not checked."""
    resumed: int
    """The number of rows that came from the row file."""
    seconds: int
    fault_coverage: list[FaultCoverage]
    """For a service test: the single faults that it has tried. Each shard has its own entry."""

    @property
    def worst_failure(self) -> str | None:
        """The worst failing outcome, as a key of `_HEADLINES`, or None if nothing failed."""
        if self.comparison.lines:
            return "Diverged"
        for outcome in _HEADLINES:
            if outcome in self.totals.outcomes:
                return outcome
        return None

    @property
    def exit_code(self) -> int:
        """The exit code of the command."""
        if self.worst_failure is not None:
            return ABORTED if self.worst_failure == "Abort" else FAILED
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
    seeds = _select_seeds(args)
    task = Task(args.target, tuple(args.bug), tuple(args.option), args.twice)
    target = task.load()
    _check_options(args, target)
    check_writable(SWEEPS.joinpath("x.toml"))  # any name will do: fail now rather than after the sweep

    started_ns = time.monotonic_ns()
    totals, resumed = _run_seeds(args, task, seeds)
    seconds = (time.monotonic_ns() - started_ns) // NS_PER_S

    # A small sweep misses rare events by chance, so its coverage is checked only on request.
    is_large = target.coverage_from_seeds is not None and totals.seeds >= target.coverage_from_seeds
    uncovered = target.coverage_gaps(totals) if args.fail_unreached or is_large else None
    fault_coverage = target.fault_coverage() if isinstance(target, ServiceTarget) else []
    summary = _Summary(totals, _compare_processes(target, totals), uncovered, resumed, seconds, fault_coverage)

    trace = list(target.trace(totals.first)) if args.trace and totals.first else []
    if args.emit is not None and totals.first:
        _emit_scenario(target, totals.first, Path(args.emit))
    if args.json:
        report = _as_json(args, target, summary)
        if args.trace:
            report["trace"] = trace
        formatting.print_json(report)
    else:
        sys.stdout.writelines(f"{line}\n" for line in trace)
        _print_summary(args, target, summary)
    return summary.exit_code


# Parsing the options


def _select_seeds(args: argparse.Namespace) -> range:
    """Return the seeds of `--seeds` or `--seed`. With `--shard`, return only the seeds of that shard."""
    if (args.seeds is None) == (args.seed is None):
        raise UsageError("--seeds", "give either --seeds A..B or --seed S")
    all_seeds = _parse_seed_range(str(args.seed) if args.seeds is None else args.seeds)
    index, count = _parse_shard(args.shard)
    # Skip ahead to the first seed with `seed % count == index`.
    offset = (index - all_seeds.start) % count
    seeds = range(all_seeds.start + offset, all_seeds.stop, count)
    if not seeds:
        raise UsageError("--shard", "has none of the seeds; use fewer shards")
    return seeds


def _parse_seed_range(text: str) -> range:
    """Parse `A..B`, or a single seed."""
    low, dots, high = text.partition("..")
    with suppress(ValueError):
        start = int(low, 0)
        stop = int(high, 0) if dots else start + 1
        if 0 <= start < stop <= _SEED_LIMIT:
            return range(start, stop)
    rule = f"{text!r} is not a range of seeds; write A..B with 0 <= A < B <= 2**64, B excluded, or one seed"
    raise UsageError("--seeds", rule)


def _parse_shard(text: str | None) -> tuple[int, int]:
    """Parse `I/K` into the shard's index and the number of shards."""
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


# Running the seeds


def _run_seeds(args: argparse.Namespace, task: Task, seeds: range) -> tuple[Totals, int]:
    """Return the totals of all rows, and how many rows came from the row file."""
    target = task.target()
    totals = Totals(requires_effect=target.requires_effect)
    totals.goals |= target.goals()
    seed_count = (seeds[-1] - seeds[0]) // seeds.step + 1  # `len` is limited to 63 bits
    run_count = seed_count * len(target.cases)
    log_status = progress.ThrottledStatus()
    is_log = not (args.json or sys.stderr.isatty())
    out = nullcontext() if args.out is None else RowFile(Path(args.out), task.header(_parse_shard(args.shard)))
    with out as row_file, progress.bar("sweeping", run_count, hidden=args.json) as show:
        if args.merge:
            source = merged_rows(task, seeds, [*map(Path, args.merge)])
        else:
            source = rows(task, seeds, args.jobs or available_cores(), row_file, args.dask)
        with closing(source):
            for row in source:
                totals.add(row)
                if totals.failing and args.stop_at_first:
                    break
                status = f"{totals.runs} of {run_count}"
                if totals.failing:
                    first_failing = totals.failing[0]
                    failure = f"{_run_name(first_failing)} is {first_failing['outcome']}"
                    status += f", {failure}"
                    if is_log and row is first_failing and totals.runs < run_count:
                        progress.step(f"{failure}; the sweep continues")
                show(totals.runs, status)
                if is_log:  # a log has no bar
                    log_status.show_status(f"sweeping: {status}")
    resumed = 0 if row_file is None else min(row_file.rows_read, totals.runs)
    return totals, resumed


def _compare_processes(target: SweepTarget, totals: Totals) -> Comparison:
    """Check determinism by repeating the first failing run, or else the first run, in fresh processes."""
    row = totals.failing[0] if totals.failing else totals.first
    assert row is not None, "a sweep has at least one seed"
    comparison = target.compare_processes(row)
    if not comparison.lines:
        return comparison
    headline, *details = comparison.lines
    return comparison._replace(lines=(f"{_run_name(row)}: {headline}", *details))


def _emit_scenario(target: SweepTarget, row: SweepRow, path: Path) -> None:
    file = target.file_of(row)
    if file is None:
        raise UsageError("--emit", f"{target.name} has no scenario files")
    write_file(path, file.text.encode())


# Printing the summary


def _as_json(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> dict[str, Any]:
    totals = summary.totals
    first_failing = None
    if totals.failing:
        row = totals.failing[0]
        first_failing = {**row, "replay": _reproduce(args, target, row, summary.comparison).replay}
    return {
        "target": printable(target.name),
        "bugs": target.overrides.bugs,
        "options": args.option,
        **({"warnings": target.warnings} if target.warnings else {}),
        "seeds": totals.seeds,
        "runs": totals.runs,
        "resumed": summary.resumed,
        "digest": totals.digest,
        "outcomes": _json_counts(totals.outcomes),
        "verdicts": _json_counts(totals.verdicts),
        "failed": _json_counts(totals.failed),
        "faults": _json_counts(totals.faults),
        "sums": _json_counts(totals.sums),
        "maxima": _json_counts(totals.maxima),
        "counters": {case: _json_counts(counters) for case, counters in totals.counters.items()},
        "faults_without_effect": totals.faults_without_effect,
        "fault_coverage": msgspec.to_builtins(summary.fault_coverage),
        "untested": totals.untested,
        "uncovered": summary.uncovered,
        "differs": summary.comparison.lines,
        "left_out": summary.comparison.left_out,
        "first_failing": first_failing,
    }


def _json_counts(counts: Mapping[str, int]) -> dict[str, int]:
    """Sort counts by name, and cap them to fit the JSON encoder, since a row file can hold any number."""
    return {name: min(count, U63_MAX) for name, count in sorted(counts.items())}


def _print_headline(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    """Print the overall result, together with every option and planted bug that affects its meaning."""
    totals = summary.totals
    if summary.worst_failure is not None:
        headline = _HEADLINES[summary.worst_failure]
    else:
        headline = "clean" if summary.exit_code == PASSED else "inconclusive"
    subject = [target.name, formatting.count(totals.seeds, "seed")]
    if totals.runs != totals.seeds:
        subject.append(formatting.count(totals.runs, "run"))
    subject += [*args.option, *target.warnings]
    if target.overrides.bugs:
        subject.append(f"bugs switched on: {', '.join(target.overrides.bugs)}")
    _print_field(headline, ", ".join(subject))


def _print_summary(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    totals = summary.totals
    _print_headline(args, target, summary)
    for label, counts in (("outcomes", totals.outcomes), ("verdicts", totals.verdicts), ("effects", totals.faults)):
        _print_field(label, _format_counts(counts))
    for label, figures in (("failed", totals.failed), ("sums", totals.sums), ("maxima", totals.maxima)):
        _print_field(label, ", ".join(f"{name}: {value}" for name, value in sorted(figures.items())))
    _print_field("digest", totals.digest)
    if summary.resumed:
        _print_field(
            "resumed", f"{summary.resumed} of these rows were in {args.out} already; remove it to run them again"
        )
    elif summary.seconds and totals.runs >= summary.seconds and not args.merge:
        _print_field("speed", f"{totals.runs // summary.seconds} runs/s")
    _print_coverage(args, target, summary)
    _print_block("differs", summary.comparison.lines)
    _print_field("left out", summary.comparison.left_out)
    if totals.failing:
        _print_failures(args, target, summary)
    elif summary.worst_failure is None and totals.undecided is not None:
        row = totals.undecided
        _print_field("undecided", f"{_run_name(row)} is the first with an Inconclusive verdict, so the exit code is 3")
        file = target.file_of(row)
        if file is not None:
            _print_field("look at", shlex.join(["simharness", "run", _write_scenario(target, row, file)]))


def _print_coverage(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    """Print which faults and events the sweep exercised, and which it did not."""
    totals = summary.totals
    for coverage in summary.fault_coverage:
        _print_block("tried", [*coverage.lines("--seeds"), *not_tried_lines(coverage.not_tried)])
    _print_counters(args, target, summary)
    for kind in totals.faults_without_effect:
        remark = "" if target.requires_effect(kind) else "; the property does not require one"
        _print_field("no effect", f"{kind} was injected and never had an effect{remark}")
    if summary.worst_failure is None:
        for line in totals.untested:
            _print_field("untested", line)
    all_counters = sum(totals.counters.values(), Counter[str]())
    if all_counters[f"event:{PROGRAM_FILES_UNSEEN}"]:
        _print_field("warning", FILES_UNSEEN)
    for line in ignored_lines(ignored_counts(all_counters)):
        _print_field("ignored", line)


def _print_counters(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    if summary.uncovered is not None:
        for case, counters in summary.totals.counters.items():
            _print_field(case or "counters", _format_counts(counters))
        for gap in summary.uncovered:
            _print_field("uncovered", gap)
        if not summary.uncovered:
            _print_field("coverage", "every required counter was reached")
    elif target.coverage_from_seeds is not None and args.seed is None:
        _print_field("coverage", f"not checked: that needs {target.coverage_from_seeds} seeds, or --fail-unreached")


def _print_failures(args: argparse.Namespace, target: SweepTarget, summary: _Summary) -> None:
    first, *others = summary.totals.failing
    for row in others:
        _print_field("also", f"{_run_name(row)}: {describe(row)}")
    _print_field("first", f"{_run_name(first)}: {describe(first)}")
    _print_lines(target.explain(first))
    sys.stdout.flush()  # shrinking may take long
    reproduction = _reproduce(args, target, first, summary.comparison)
    _print_field("shrunk", reproduction.shrunk)
    _print_field("replay", reproduction.replay)
    _print_field("look at", reproduction.look_at)


def _print_block(label: str, lines: Iterable[str]) -> None:
    for index, line in enumerate(lines):
        _print_field(label if index == 0 else "", line)


def _print_field(label: str, text: str) -> None:
    """Print a line of the summary, unless it has no text."""
    if text:
        _print_lines([f"{label:<12} {text}"])


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        print(printable(line))


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


def _run_name(row: SweepRow) -> str:
    return str(RunId(row["seed"], row["case"]))


# Reproducing a failure


class _Reproduction(NamedTuple):
    """The lines that tell the user how to see a failure again. Empty lines are not printed."""

    replay: str
    shrunk: str = ""
    """The size of the scenario before and after `--shrink`."""
    look_at: str = ""
    """Commands to inspect a failure that its scenario file alone does not show."""


def _reproduce(args: argparse.Namespace, target: SweepTarget, row: SweepRow, comparison: Comparison) -> _Reproduction:
    """Write the scenario file of a failing run, and shrink it if that was requested and is possible."""
    file = target.file_of(row)
    if file is None:
        return _Reproduction(_repeat_sweep_command(args, target, row))
    path = _write_scenario(target, row, file)
    replay = target.replay_command(row, path)
    if replay is None:
        return _Reproduction(_repeat_sweep_command(args, target, row), look_at=_inspection_commands(row, path))
    if comparison.lines:  # the run depends on its process, so it may not fail in ours
        note = "  # not shrunk; use `shrink` in place of `run`" if args.shrink else ""
        return _Reproduction(with_hash_seed(replay, comparison.hash_seeds) + note)

    shrunk = _shrink(args, target, row) if args.shrink else None
    if shrunk is None:
        return _Reproduction(replay)
    sizes = f"from {_describe_size(file)} to {_describe_size(shrunk)}"
    if not shrunk.is_complete:
        sizes += "; stopped at its limit"
    shrunk_path = _write_scenario(target, row, shrunk, "-shrunk")
    return _Reproduction(target.replay_command(row, shrunk_path) or replay, shrunk=sizes)


def _repeat_sweep_command(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> str:
    """Return the sweep command that repeats a failure which no scenario file shows."""
    twice = ["--twice"] if args.twice else []
    if row.get("trial"):
        # This run's faults were planned from the earlier rows, so those must run again too.
        words = ["simharness", "sweep", target.name, f"--seeds={args.seeds}"]
        if args.shard:
            words.append(f"--shard={args.shard}")
        command = shlex.join([*words, *twice, *target.overrides.words(), "--stop-at-first"])
    else:
        command = target.sweep_command(row["seed"], row["case"], *twice)
    if args.shrink:
        command += "  (not shrunk: no assertion of the file shows it)"
    return command


def _describe_size(file: RunFile) -> str:
    if file.scenario is None:
        return formatting.count(file.faults, "entry", "entries")
    return formatting.describe_size(file.scenario)


def _shrink(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> RunFile | None:
    with progress.bar("shrinking", hidden=args.json) as show:
        try:
            return target.shrink(row, lambda runs: show(runs, f"{runs} runs"))
        except ShrinkInterrupted as interrupt:
            print(f"so far       {_write_scenario(target, row, interrupt.smallest, '-shrunk')}", file=sys.stderr)
            raise


def _write_scenario(target: SweepTarget, row: SweepRow, file: RunFile, suffix: str = "") -> str:
    """Write the file of a run, and return its path."""
    is_registered = registry.plugin_with("targets", target.name) or registry.plugin_with("properties", target.name)
    parts = [target.name if is_registered else default_name(target.name), str(row["seed"]), *row["case"].values()]
    path = SWEEPS.joinpath(f"{'-'.join(parts)}{suffix}.toml")
    write_file(path, file.text.encode())
    return str(path)


def _inspection_commands(row: SweepRow, path: str) -> str:
    """Return commands to inspect a failure that a single run of its file does not show."""
    if row["outcome"] == "Fail":
        return f"{shlex.join(['simharness', 'view', path])}  (the run until the assert)"
    bundle = str(Path(path).with_suffix(""))
    record = shlex.join(["simharness", "run", path, "--out", bundle])
    replay = shlex.join(["simharness", "replay", bundle])
    return f"{record}; {replay}  (which shows the first difference)"
