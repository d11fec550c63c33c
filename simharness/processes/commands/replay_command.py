"""What `simharness replay` adds for real processes: a hint if an executable has changed."""

import argparse

from simharness.cli.commands import replay_command
from simharness.cli.exit_codes import FAILED, PASSED
from simharness.processes.shared.program_events import PROGRAM_STARTED
from simharness.simulator.bundle.diff import Divergence

add_options = replay_command.add_options


def run(args: argparse.Namespace) -> int:
    """Replay the bundle; exit 1 if the digests differ."""
    difference = replay_command.replay(args)
    if difference is None:
        return PASSED
    if not args.json and _differs_at_program_start(difference):
        print("an executable or its files changed since the recorded run; install the same version")
    return FAILED


def _differs_at_program_start(difference: Divergence) -> bool:
    """Return whether the first differing line is, on both sides, the event that starts a program."""
    if not (difference.left and difference.right):
        return False
    event_kind = f'"{PROGRAM_STARTED}"'
    return event_kind in difference.left[0] and event_kind in difference.right[0]
