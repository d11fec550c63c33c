"""`simharness swim`: compare SWIM runs with captured ones, and use the formats of production."""

from typing import Final

from simharness.cli.commands import WRITTEN
from simharness.cli.parser import CommandParser
from simharness.system import Command

_FOLDER: Final = "simharness.systems.swim.commands"
_COMMANDS: Final = {
    "calibrate": Command(
        f"{_FOLDER}.calibrate",
        "compare scenarios with the captured runs that they stand for",
        "0 every pair passes, 1 one fails, 2 bad input, 3 one has too few figures to judge, 4 engine abort",
    ),
    "export": Command(f"{_FOLDER}.export", "write a bundle in the layout of production's collector", WRITTEN),
    "render": Command(f"{_FOLDER}.render", "write summary.md, reachability.tsv and timeline-*.tsv of a run", WRITTEN),
}


def add_options(parser: CommandParser) -> None:
    """Add the commands below `simharness swim`."""
    parser.add_commands(_COMMANDS)
