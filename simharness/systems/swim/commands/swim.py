"""`simharness swim`: compare SWIM runs with captured ones, and use the formats of production."""

import argparse
from types import ModuleType
from typing import Final, NamedTuple

from simharness.cli.arguments import add_actions
from simharness.cli.exit_codes import WRITTEN
from simharness.systems.swim.commands import calibrate, export, render


class _Action(NamedTuple):
    """A subcommand. Its module provides `add_options(parser)` and `run(args)`."""

    module: ModuleType
    summary: str
    exit_codes: str


_ACTIONS: Final = {
    "calibrate": _Action(
        calibrate,
        "compare simulated runs with captured or live runs",
        "0 all pairs pass, 1 a pair fails, 2 bad input, 3 too few metrics, 4 run aborted",
    ),
    "export": _Action(export, "convert a bundle to a production archive", WRITTEN),
    "render": _Action(render, "write a summary and timelines of a run", WRITTEN),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the actions of the command."""
    subparsers = add_actions(parser, {name: action.summary for name, action in _ACTIONS.items()})
    for action, subparser in zip(_ACTIONS.values(), subparsers, strict=True):
        subparser.epilog = f"exit codes: {action.exit_codes}"
        action.module.add_options(subparser)


def run(args: argparse.Namespace) -> int:
    """Run the chosen action."""
    code: int = _ACTIONS[args.action].module.run(args)
    return code
