"""Reads numbers, times and options of systems from the command line."""

import argparse
from collections.abc import Callable
from typing import Final

from simharness.model.units import NS_PER_S


def _integer(low: int, high: int, description: str) -> Callable[[str], int]:
    """Return a function that reads an integer, in any notation that Python knows. argparse shows its name, the description."""

    def read(text: str) -> int:
        value = int(text, 0)
        if not low <= value <= high:
            raise ValueError
        return value

    read.__name__ = description
    return read


unsigned: Final = _integer(0, 2**64 - 1, "integer from 0 to 2**64-1")
count: Final = _integer(1, 2**63 - 1, "integer from 1 to 2**63-1")
small_count: Final = _integer(1, 10_000, "integer from 1 to 10000")


def seconds(text: str) -> int:
    """Read a time in seconds, exactly, as nanoseconds."""
    whole, _, part = text.partition(".")
    if not (whole + part).isdecimal() or len(part) > 9 or len(whole) > 9:  # noqa: PLR2004  # digits of a nanosecond, and of an age
        raise ValueError
    return int(whole or "0") * NS_PER_S + int(part.ljust(9, "0"))


seconds.__name__ = "decimal number of seconds"


def add_overrides(parser: argparse.ArgumentParser) -> None:
    """Add `--bug` and `--option` to a command; `Overrides.parse(args.bug, args.option)` reads them."""
    parser.add_argument(
        "--bug", metavar="NAME", action="append", default=[], help="switch a planted bug on, repeatable"
    )
    parser.add_argument(
        "--option",
        metavar="SYSTEM.NAME=VALUE",
        action="append",
        default=[],
        help="set an option of a system, repeatable",
    )
