"""The command `simharness supervisor replay`, which reruns a simulation and compares trace hashes.

With `--seed`, it only checks determinism. With `--from`, it replays a scenario file that a sweep
has written, and also fails if the run violates an invariant. A *schedule* is the list of steps that
a run took, and a *shape* is the simulated batch scheduler.
"""

import argparse
from typing import Any

from simharness.cli import arguments, formatting
from simharness.cli.arguments import add_actions, refuse_with
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError, UsageError, choose_bugs
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.world import runner
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.params import FIELDS, SHAPES, table
from simharness.systems.supervisor.world.schedule import read
from simharness.systems.supervisor.world.trace import last_lines


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the action of `simharness supervisor`."""
    summary = "check that a seed or a schedule repeats exactly"
    (replay,) = add_actions(parser, {"replay": summary})
    source = replay.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "--seed", type=arguments.unsigned, metavar="N", help="run this seed twice, then its recorded schedule"
    )
    source.add_argument("--from", metavar="FILE", dest="source", help="run the schedule in this file of a sweep twice")
    replay.add_argument("--shape", choices=SHAPES, help="batch scheduler to simulate; required with --seed")
    replay.add_argument("--bug", metavar="NAME", action="append", default=[], help="enable a planted bug (repeatable)")
    replay.add_argument("--trace", action="store_true", help="with --from: print each step")


def run(args: argparse.Namespace) -> int:
    """Replay the seed or the file."""
    bugs = choose_bugs(args.bug, SupervisorBug.__members__)
    return _replay_seed(args, bugs) if args.source is None else _replay_file(args, bugs)


def _replay_seed(args: argparse.Namespace, bug_names: tuple[str, ...]) -> int:
    """Run a seed twice, and its recorded schedule once. Fail if the traces differ."""
    refuse_with(args, "--seed", "trace")
    if args.shape is None:
        raise UsageError("--shape", "is required: --shape slurm or --shape kubeflow")
    bugs = frozenset(map(SupervisorBug, bug_names))
    first = runner.run(args.seed, args.shape, bugs=bugs, keep=True)
    second = runner.run(args.seed, args.shape, bugs=bugs)
    replayed = runner.run(args.seed, args.shape, given=table(first.profile), schedule=first.schedule, bugs=bugs)
    hashes = [first.trace_hash, second.trace_hash, replayed.trace_hash]
    is_equal = len({*hashes}) == 1
    if args.json:
        formatting.print_json({"equal": is_equal, "hashes": hashes, "violated": first.violated})
    else:
        formatting.print_bugs(bug_names)
        print(f"{'equal' if is_equal else 'differs':<12} {first.trace_hash}")
    return PASSED if is_equal else FAILED


def _replay_file(args: argparse.Namespace, bug_names: tuple[str, ...]) -> int:
    """Run the schedule of a file twice, with its own bugs and those of the command line. Fail if it breaks an invariant."""
    refuse_with(args, "--from", "shape")
    config, seed = _read_config(args.source)
    bug_names = tuple(dict.fromkeys([*config.get("bugs", ()), *bug_names]))
    run_options: dict[str, Any] = {
        "given": {name: value for name, value in config.items() if name in FIELDS},
        "schedule": None if config.get("schedule") is None else read(config["schedule"]),
        "bugs": frozenset(map(SupervisorBug, bug_names)),
    }
    causes = CauseLog()
    first = runner.run(seed, config["shape"], causes=causes, **run_options)
    second = runner.run(seed, config["shape"], **run_options)
    hashes = [first.trace_hash, second.trace_hash]
    is_equal = first.trace_hash == second.trace_hash
    if args.json:
        formatting.print_json({"equal": is_equal, "hashes": hashes, "violated": first.violated})
    else:
        formatting.print_bugs(bug_names)
        _print_verdict(first, is_equal=is_equal)
        if args.trace:
            print("\n".join(causes.lines))
        elif first.violated is not None:
            print("\n".join(last_lines(causes.lines)))
    return PASSED if is_equal and first.violated is None else FAILED


def _print_verdict(result: runner.WorldRun, *, is_equal: bool) -> None:
    if not is_equal:
        verdict = "differs"
    elif result.violated is not None:
        verdict = "violation"
    else:
        verdict = "clean"
    print(f"{verdict:<12} {result.trace_hash}")
    if result.violated is not None:
        print(f"invariant {result.violated}: {result.message}")
        print(f"    seed {result.seed}, {result.profile.shape}, step {result.steps}, {result.now_ns // NS_PER_S} s")


def _read_config(file: str) -> tuple[dict[str, Any], int]:
    """Return the configuration of the supervisor of a scenario file, and the file's seed.

    Raises:
        RefusedError: If it is not a scenario, or has no supervisor with a shape.
    """
    scenario = load(file, Kinds()).scenario
    configs = [dict(peer.kind_config) for peer in scenario.peers if peer.kind == "supervisor"]
    if not configs or "shape" not in configs[0]:
        rule = "must name a scenario with a supervisor whose kind_config has a shape, as a sweep writes it"
        raise InputError(file=printable(file), field="--from", rule=rule)
    return configs[0], scenario.seed
