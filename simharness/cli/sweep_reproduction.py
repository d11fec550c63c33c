"""Saves a failing run of `simharness sweep` as a scenario file, and says how to see the failure again.

The target is what was swept, a row is the JSON result of one run, and `args` is the sweep's command
line. `reproduce` distinguishes four cases, in this order:

1. The target has no scenario files. The user must repeat the sweep.
2. One run of the file does not show the failure, as with nondeterminism. The user repeats the sweep,
   and can inspect the file.
3. The run differed between fresh processes (`comparison.lines`). The command sets the hash seed, if
   that is the cause.
4. Otherwise the file replays the failure. Only then can `--shrink` minimise it.
"""

import argparse
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

from simharness.cli import formatting, progress
from simharness.cli.default_paths import SWEEPS, default_name
from simharness.report.replay_commands import with_hash_seed
from simharness.search.determinism.process_comparison import Comparison
from simharness.simulator.bundle.files import write_file
from simharness.simulator.plugins import registry
from simharness.sweep.target import RunFile, ShrinkInterrupted, SweepRow, SweepTarget


class Reproduction(NamedTuple):
    """The lines that tell the user how to see a failure again. Empty lines are not printed."""

    replay: str
    shrunk: str = ""
    """The size of the scenario before and after `--shrink`."""
    look_at: str = ""
    """Commands to inspect a failure that its scenario file alone does not show."""


def reproduce(args: argparse.Namespace, target: SweepTarget, row: SweepRow, comparison: Comparison) -> Reproduction:
    """Write the scenario file of a failing run, and shrink it if that was requested and is possible."""
    file = target.file_of(row)
    if file is None:
        return Reproduction(_repeat_sweep_command(args, target, row))
    path = write_scenario(target, row, file)
    replay = target.replay_command(row, path)
    if replay is None:
        return Reproduction(_repeat_sweep_command(args, target, row), look_at=_inspection_commands(row, path))
    if comparison.lines:  # the run depends on its process, so it may not fail in ours
        note = "  # not shrunk; use `shrink` in place of `run`" if args.shrink else ""
        return Reproduction(with_hash_seed(replay, comparison.hash_seeds) + note)

    shrunk = _shrink(args, target, row) if args.shrink else None
    if shrunk is None:
        return Reproduction(replay)
    sizes = f"from {_describe_size(file)} to {_describe_size(shrunk)}"
    if not shrunk.is_complete:
        sizes += "; stopped at its limit"
    shrunk_path = write_scenario(target, row, shrunk, "-shrunk")
    return Reproduction(target.replay_command(row, shrunk_path) or replay, shrunk=sizes)


def _repeat_sweep_command(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> str:
    """Return the sweep command that repeats a failure which no scenario file shows."""
    twice = ["--twice"] if args.twice else []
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
            print(f"so far       {write_scenario(target, row, interrupt.smallest, '-shrunk')}", file=sys.stderr)
            raise


def write_scenario(target: SweepTarget, row: SweepRow, file: RunFile, suffix: str = "") -> str:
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
