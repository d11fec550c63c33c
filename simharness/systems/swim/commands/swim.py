"""`simharness swim`: compare SWIM runs with captured ones, and use the formats of production."""

import argparse
from typing import Final

from simharness.cli.arguments import add_actions
from simharness.cli.exit_codes import WRITTEN
from simharness.systems.swim.commands import calibrate, export, render

_ACTIONS: Final = {
    "calibrate": (
        calibrate,
        "compare scenarios with captured runs",
        "0 every pair passes, 1 one fails, 2 bad input, 3 one has too few figures to judge, 4 engine abort",
    ),
    "export": (export, "write a bundle in the format of production", WRITTEN),
    "render": (render, "write a summary and timelines of a run", WRITTEN),
}
"""The module, the summary and the exit codes of each action."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the actions of the command."""
    for name, action in zip(
        _ACTIONS, add_actions(parser, {name: row[1] for name, row in _ACTIONS.items()}), strict=True
    ):
        module, _, exit_codes = _ACTIONS[name]
        action.epilog = f"exit codes: {exit_codes}"
        module.add_options(action)


def run(args: argparse.Namespace) -> int:
    """Run the chosen action."""
    code: int = _ACTIONS[args.action][0].run(args)
    return code
