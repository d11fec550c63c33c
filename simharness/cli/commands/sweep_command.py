"""`simharness sweep`: run a target with many seeds in parallel, and summarise the results.

The target is a scenario file, a property or a name that a system has registered.
It may have several cases (combinations of options), and each seed runs once per case. Every run
yields a row, and `Totals` adds the rows up. With `--out`, rows are also saved in a row file, so that
a sweep can be resumed, or split into shards and merged later.

The `sweep` package executes the runs. This module parses the options and shows progress, and
`cli/sweep_summary.py` prints the result.
"""

import argparse
import sys
import time
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Final

from simharness.cli import arguments, formatting, progress
from simharness.cli.arguments import refuse_with
from simharness.cli.default_paths import SWEEPS
from simharness.cli.sweep_summary import Summary, finish, print_summary, run_name, summary_as_json
from simharness.report.record_builder import write_records
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.workers import available_cores
from simharness.simulator.bundle.files import check_output_file, check_writable, write_file
from simharness.support.errors import UsageError
from simharness.support.units import NS_PER_S, U63_MAX
from simharness.sweep.row_file import RowFile
from simharness.sweep.run_seeds import merged_rows, rows
from simharness.sweep.target import FILE_MARK, SweepRow, SweepTarget, Totals
from simharness.sweep.task import Task

_SEED_LIMIT: Final = 2**64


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
    add("--sim-json", type=Path, metavar="PATH", help="write the result to a JSON file, as pytest does")


def run(args: argparse.Namespace) -> int:
    """Run every seed that the row file does not have yet, and report on all of them."""
    seeds = _select_seeds(args)
    if args.sim_json:
        write_records(args.sim_json, [], exit_status=None)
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
    comparison = _compare_processes(target, totals)
    totals.result.options = [word for word in args.argv[1:] if word != args.target]
    summary = Summary(finish(target, totals, comparison, uncovered), totals, comparison, uncovered, resumed, seconds)

    trace = list(target.trace(totals.first)) if args.trace and totals.first else []
    if args.emit is not None and totals.first:
        _emit_scenario(target, totals.first, Path(args.emit))
    if args.json:
        report = summary_as_json(args, target, summary)
        if args.trace:
            report["trace"] = trace
        formatting.print_json(report)
    else:
        sys.stdout.writelines(f"{line}\n" for line in trace)
        print_summary(args, target, summary)
    if args.sim_json:
        write_records(args.sim_json, [summary.record], summary.exit_code)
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
    totals = Totals()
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
                    failure = f"{run_name(first_failing)} is {first_failing['outcome']}"
                    status += f", {failure}"
                    if is_log and row is first_failing and totals.runs < run_count:
                        progress.step(f"{failure}; the sweep continues")
                show(totals.runs, status)
                if is_log:  # a log has no bar
                    log_status.show_status(f"sweeping: {status}")
    resumed = 0 if row_file is None else min(row_file.rows_read, totals.runs)
    return totals, resumed


def _compare_processes(target: SweepTarget, totals: Totals) -> Comparison:
    """Check determinism by repeating the first failing run, or else `totals.first`, in fresh processes."""
    row = totals.failing[0] if totals.failing else totals.first
    assert row is not None, "a sweep has at least one seed"
    comparison = target.compare_processes(row)
    if not comparison.lines:
        return comparison
    headline, *details = comparison.lines
    return comparison._replace(lines=(f"{run_name(row)}: {headline}", *details))


def _emit_scenario(target: SweepTarget, row: SweepRow, path: Path) -> None:
    file = target.file_of(row)
    if file is None:
        raise UsageError("--emit", f"{target.name} has no scenario files")
    write_file(path, file.text.encode())
