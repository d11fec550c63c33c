"""One seed of the job supervisor's world: its trace, its replay, and the smallest schedule that fails as it does."""

import argparse
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from simharness.bundle.files import check_output_file, structured_io, write_file
from simharness.cli import formatting
from simharness.cli.arguments import refuse_with
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.model.errors import InputError, UsageError, choose_bugs
from simharness.model.safe_repr import printable
from simharness.model.units import NS_PER_S
from simharness.registry import Kinds
from simharness.scenario.loader import load
from simharness.systems.supervisor.world.batch import BUG_NAMES, Task
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.minimise import minimise, regression
from simharness.systems.supervisor.world.params import FIELDS, table
from simharness.systems.supervisor.world.runner import Run
from simharness.systems.supervisor.world.runner import run as run_seed
from simharness.systems.supervisor.world.schedule import read
from simharness.systems.supervisor.world.trace import last_lines

_REGRESSIONS: Final = Path("scenarios", "supervisor", "regressions")
_OURS: Final = re.compile(rb"# [^\n]*\n#\n# reproduces: invariant [^\n]*, minimised\n")
"""The start of a file that `minimise` wrote."""


def _one(args: argparse.Namespace, causes: CauseLog | None = None) -> tuple[Task, Run]:
    """Run the one seed of the command line in its one shape, and keep its schedule."""
    if args.shape in (None, "both"):
        rule = "is required: --shape slurm or --shape kubeflow"
        raise UsageError("--shape", rule)
    bugs = choose_bugs(args.bug, BUG_NAMES)
    task = Task(first=args.seed, last=args.seed + 1, shapes=(args.shape,), bugs=bugs)
    return task, run_seed(args.seed, args.shape, bugs=task.switched_off, keep=True, causes=causes)


def trace(args: argparse.Namespace) -> int:
    """Print what happens in a run."""
    causes = CauseLog()
    task, found = _one(args, causes)
    if args.json:
        formatting.print_json({"trace_hash": found.trace_hash, "violated": found.violated, "lines": found.lines})
    else:
        formatting.print_bugs(task.bugs)
        print(*causes.lines, sep="\n")
        print(f"{'clean' if found.violated is None else 'violation':<12} {found.trace_hash}")
    return PASSED if found.violated is None else FAILED


def minimised(args: argparse.Namespace) -> int:
    """Write the smallest schedule that breaks the same invariant; say how to see it break."""
    if args.out is not None:
        check_output_file(Path(args.out), _is_minimised, by="minimise")
    task, found = _one(args)
    if found.violated is None:
        rule = f"seed {args.seed} in the shape {args.shape} breaks no invariant"
        raise UsageError("--seed", rule)
    place = Path(args.out) if args.out is not None else _REGRESSIONS.joinpath(f"{found.violated}-{found.seed}.toml")
    check_output_file(place, _is_minimised, by="minimise")
    formatting.print_bugs(() if args.json else task.bugs)
    report = write_minimised(found, task, place, quiet=args.json)
    if args.json:
        formatting.print_json(report)
    return PASSED


def write_minimised(found: Run, task: Task, place: Path, *, quiet: bool) -> dict[str, Any]:
    """Minimise a failing run and write its file. Return the facts about it; print them too, unless `quiet`."""
    small = minimise(found, bugs=task.switched_off)
    _, text = regression(small, found_with=task.bugs)
    with structured_io(place):
        place.parent.mkdir(parents=True, exist_ok=True)
        write_file(place, text.encode())
    report = {
        "invariant": found.violated,
        "before": small.before,
        "size": small.size,
        "runs": small.runs,
        "file": str(place),
        "replay": _replay_line(place, task.bugs),
    }
    if not quiet:
        print(f"minimised    invariant {found.violated}: {small.before} -> {small.size} entries, {place}")
        print(f"replay       {report['replay']}")
    return report


def _is_minimised(data: bytes) -> bool:
    return _OURS.match(data) is not None


def _replay_line(place: Path, bugs: Sequence[str]) -> str:
    """Return the command that shows how a minimised file fails: its scenario has no bug, and passes under `run`."""
    words = [word for name in bugs for word in ("--bug", name)]
    return shlex.join(["simharness", "supervisor", "replay", "--from", str(place), *words])


def replay(args: argparse.Namespace) -> int:
    """Run one seed twice, and its recorded schedule once; or the schedule of a file twice."""
    if args.source is not None:
        refuse_with(args, "--from", "shape")
        return _replay_file(args)
    refuse_with(args, "--seed", "trace")
    task, found = _one(args)
    again = run_seed(args.seed, args.shape, bugs=task.switched_off)
    replayed = run_seed(
        args.seed, args.shape, given=table(found.profile), schedule=found.schedule, bugs=task.switched_off
    )
    equal = found.trace_hash == again.trace_hash == replayed.trace_hash
    if args.json:
        hashes = [found.trace_hash, again.trace_hash, replayed.trace_hash]
        formatting.print_json({"equal": equal, "hashes": hashes, "violated": found.violated})
    else:
        formatting.print_bugs(task.bugs)
        print(f"{'equal' if equal else 'differs':<12} {found.trace_hash}")
    return PASSED if equal else FAILED


def _replay_file(args: argparse.Namespace) -> int:
    """Run the schedule of a file twice, with the bugs of the command line on besides its own; fail if it fails."""
    config, seed = _config(args.source)
    bugs = tuple(dict.fromkeys([*config.get("bugs", ()), *choose_bugs(args.bug, BUG_NAMES)]))
    given: dict[str, Any] = {
        "given": {name: value for name, value in config.items() if name in FIELDS},
        "schedule": None if config.get("schedule") is None else read(config["schedule"]),
        "bugs": Task(first=seed, last=seed + 1, bugs=bugs).switched_off,
    }
    causes = CauseLog()
    found = run_seed(seed, config["shape"], causes=causes, **given)
    again = run_seed(seed, config["shape"], **given)
    equal = found.trace_hash == again.trace_hash
    if args.json:
        formatting.print_json(
            {"equal": equal, "hashes": [found.trace_hash, again.trace_hash], "violated": found.violated}
        )
    else:
        formatting.print_bugs(bugs)
        print(f"{'differs' if not equal else 'violation' if found.violated else 'clean':<12} {found.trace_hash}")
        if found.violated is not None:
            print(f"invariant {found.violated}: {found.message}")
            print(f"    seed {seed}, {config['shape']}, step {found.steps}, {found.now_ns // NS_PER_S} s")
        if args.trace or found.violated is not None:
            print(*(causes.lines if args.trace else last_lines(causes.lines)), sep="\n")
    return PASSED if equal and found.violated is None else FAILED


def _config(file: str) -> tuple[dict[str, Any], int]:
    """Return the configuration of the supervisor of a scenario file, and the file's seed.

    Raises:
        RefusedError: If it is no scenario, or none of a supervisor whose shape is written down.
    """
    scenario = load(file, Kinds()).scenario
    configs = [dict(peer.kind_config) for peer in scenario.peers if peer.kind == "supervisor"]
    if not configs or "shape" not in configs[0]:
        rule = "must name a scenario with a supervisor whose kind_config has a shape, as `minimise` writes it"
        raise InputError(file=printable(file), field="--from", rule=rule)
    return configs[0], scenario.seed
