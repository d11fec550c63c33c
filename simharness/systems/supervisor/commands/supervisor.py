"""`simharness supervisor`: batches of seeds of the job supervisor's world, and what is done about a seed that fails."""

import argparse
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from simharness.cli import arguments, formatting, progress
from simharness.cli.arguments import add_actions, refuse_with
from simharness.cli.exit_codes import FAILED, INCONCLUSIVE, PASSED
from simharness.cli.seed_options import add_seed_options, seeds
from simharness.model.errors import UsageError, choose_bugs
from simharness.model.units import NS_PER_S
from simharness.systems.supervisor.commands import seed, sweep
from simharness.systems.supervisor.commands.batch_file import merged
from simharness.systems.supervisor.commands.pool import tallies
from simharness.systems.supervisor.world.batch import BUG_NAMES, Breach, Tally, Task, plain
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.params import SHAPES
from simharness.systems.supervisor.world.runner import run as run_seed
from simharness.systems.supervisor.world.trace import last_lines

_MAX_SHOWN: Final = 10


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the actions of `simharness supervisor`."""
    summaries = {
        "batch": "run many seeds",
        "sweep": "run seeds until the first violation, and minimise it; also on a cluster",
        "replay": "run one seed twice and its recorded schedule once, or the schedule of a file twice",
        "minimise": "write the smallest schedule of a failing seed as a scenario",
    }
    batch, search, replay, minimise = add_actions(parser, summaries)

    which = batch.add_mutually_exclusive_group(required=True)
    which.add_argument("--seeds", metavar="A..B", help="seeds from A to B, B excluded")
    which.add_argument("--seed", type=arguments.unsigned, help="this one seed")
    which.add_argument("--merge", metavar="FILE", nargs="+", help="put the files of all shards together")
    batch.add_argument("--shape", choices=[*SHAPES, "both"], help="(both)")
    _add_bugs(batch)
    batch.add_argument("--trace", action="store_true", help="with one seed and one shape: print what happens")
    batch.add_argument("--jobs", type=arguments.count, metavar="N", help="processes (one a core)")
    batch.add_argument("--out", metavar="FILE", help="tallies, NDJSON; a batch that was stopped goes on from it")
    batch.add_argument("--twice", action="store_true", help="run every seed twice and compare the trace hashes")
    batch.add_argument("--coverage", action="store_true", help="fail if a required counter stays zero")
    batch.add_argument("--common", action="store_true", help="with --coverage: only the counters of a merge request")
    batch.add_argument("--stop-at-first", action="store_true", help="stop after the block with a violation")
    batch.add_argument("--shard", metavar="I/K", help="only the seeds that are I modulo K")

    add_seed_options(search)
    search.add_argument("--shape", choices=[*SHAPES, "both"], help="(both: each seed draws one)")
    _add_bugs(search)

    which = replay.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=arguments.unsigned, help="this seed")
    which.add_argument("--from", metavar="FILE", dest="source", help="a file that minimise wrote")
    replay.add_argument("--shape", choices=SHAPES, help="required with --seed")
    _add_bugs(replay)
    replay.add_argument("--trace", action="store_true", help="with --from: print what happens")

    minimise.add_argument("--seed", type=arguments.unsigned, required=True, help="this seed")
    minimise.add_argument("--shape", choices=SHAPES, required=True)
    _add_bugs(minimise)
    minimise.add_argument("--out", metavar="FILE", help="the scenario (below scenarios/supervisor/regressions)")


def _add_bugs(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--bug", metavar="NAME", action="append", default=[], help="switch a rule off, repeatable")


def run(args: argparse.Namespace) -> int:
    """Run the action."""
    actions: dict[str, Callable[[argparse.Namespace], int]] = {
        "batch": _batch,
        "minimise": seed.minimised,
        "replay": seed.replay,
        "sweep": sweep.run,
    }
    return actions[args.action](args)


# --- batch -----------------------------------------------------------------------------------------------------------


def _batch(args: argparse.Namespace) -> int:
    if args.common and not args.coverage:
        rule = "says which counters --coverage asks for; add --coverage"
        raise UsageError("--common", rule)
    of_a_run = ("twice", "jobs", "out", "shard", "stop_at_first")
    if args.merge:
        refuse_with(args, "--merge", "trace", "shape", "bug", *of_a_run)
        return _report(args, *merged([Path(name) for name in args.merge]))
    if args.trace:
        refuse_with(args, "--trace", "seeds", "coverage", "common", *of_a_run)
        return seed.trace(args)
    task = _task(args)
    formatting.print_bugs(() if args.json else task.bugs)
    resumed = args.out is not None and Path(args.out).exists()
    started, whole, blocks = time.monotonic_ns(), Tally(), task.block_count
    with progress.bar("running", blocks, hidden=args.json) as show:
        found = tallies(task, args.jobs or os.cpu_count() or 1, out=args.out, stop_at_first=args.stop_at_first)
        for done, tally in enumerate(found, 1):
            whole = whole.plus(tally)
            show(done, f"{done} of {blocks} blocks of seeds")
    seconds = (time.monotonic_ns() - started) // NS_PER_S
    return _report(args, task, whole, seconds, resumed=resumed)


def _task(args: argparse.Namespace) -> Task:
    """Return what the command line asks for.

    Raises:
        InputError: If a range, a shard or a bug is wrong.
    """
    first, last = seeds(args.seeds) if args.seeds is not None else (args.seed, args.seed + 1)
    index, shards = _shard(args.shard)
    return Task(
        first=first,
        last=last,
        shapes=SHAPES if args.shape in (None, "both") else (args.shape,),
        twice=args.twice,
        bugs=choose_bugs(args.bug, BUG_NAMES),
        index=index,
        shards=shards,
    )


def _shard(text: str | None) -> tuple[int, int]:
    if text is None:
        return 0, 1
    index, slash, shards = text.partition("/")
    if not (slash and index.isdecimal() and shards.isdecimal() and int(index) < int(shards)):
        raise UsageError("--shard", f"{text!r} is no shard; write i/k with 0 <= i < k")
    return int(index), int(shards)


def _report(args: argparse.Namespace, task: Task, tally: Tally, seconds: int = 0, *, resumed: bool = False) -> int:
    """Print the result of a batch. The first line names what is wrong. The speed of a resumed batch is unknown."""
    uncovered = tally.uncovered(common_only=args.common) if args.coverage else {}
    runs = sum(tally.runs.values()) * (2 if task.twice else 1)
    code = FAILED if tally.breaches else INCONCLUSIVE if uncovered else PASSED
    if args.json:
        formatting.print_json(
            {"task": msgspec.to_builtins(task), **plain(tally), "uncovered": uncovered, "seconds": seconds}
        )
        return code
    verdict = _verdict_of(tally.breaches) or ("uncovered" if uncovered else "clean")
    print(f"{verdict:<12} {formatting.count(runs, 'run')}, {tally.hexdigest()}")
    for breach in tally.breaches[:_MAX_SHOWN]:
        _show_breach(task, breach)
    if args.coverage:
        _show_coverage(tally, uncovered)
    if seconds and not resumed:
        print(f"speed        {runs // seconds} runs/s")
    return code


def _verdict_of(breaches: Sequence[Breach]) -> str:
    """Return what the first line says of breaches; empty if there are none."""
    kinds = dict.fromkeys([breach.invariant for breach in breaches])
    return "lost determinism" if "determinism" in kinds else "violation" if kinds else ""


def _show_breach(task: Task, breach: Breach) -> None:
    print(f"invariant {breach.invariant}: {breach.message}")
    print(f"    seed {breach.seed}, {breach.shape}, step {breach.step}, {breach.now_ns // NS_PER_S} s")
    causes = CauseLog()
    run_seed(breach.seed, breach.shape, bugs=task.switched_off, causes=causes)
    for line in last_lines(causes.lines):
        print(f"    {line}")
    options = f"--seed {breach.seed} --shape {breach.shape}" + "".join([f" --bug {name}" for name in task.bugs])
    print(f"    simharness supervisor batch {options} --trace")
    print(f"    simharness supervisor minimise {options}")


def _show_coverage(tally: Tally, uncovered: dict[str, tuple[str, ...]]) -> None:
    for shape, counts in tally.counters.items():
        print(f"{shape}, {formatting.count(tally.runs[shape], 'seed')}")
        for name, seen in counts.items():
            print(f"    {name:<34} {seen}")
        for name in uncovered.get(shape, ()):
            print(f"    {name:<34} 0  required")
