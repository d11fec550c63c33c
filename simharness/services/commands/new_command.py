"""`simharness new --service`: create an example project with a service test."""

import argparse
from pathlib import Path
from typing import Final

from simharness.cli.commands import new_command

_TEMPLATES: Final = Path(__file__).with_name("new_project")
_SERVICE_FILES: Final = new_command.COMMON_FILES | {
    "{name}/wallet.py": _TEMPLATES / "wallet.py.txt",
    "tests/test_wallet.py": _TEMPLATES / "test_wallet.py.txt",
    # pytest needs the directory, and git drops empty ones.
    "scenarios/README.md": _TEMPLATES / "scenarios.md.txt",
}


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    new_command.add_options(parser)
    parser.add_argument("--service", action="store_true", help="create an HTTP service instead of a protocol")


def run(args: argparse.Namespace) -> int:
    """Create the project."""
    return new_command.run(args, _SERVICE_FILES) if args.service else new_command.run(args)
