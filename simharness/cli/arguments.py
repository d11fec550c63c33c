"""The argument parser, and the types and options that commands share."""

import argparse
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn

from simharness.support.errors import UsageError
from simharness.support.units import NS_PER_S


class ArgumentParser(argparse.ArgumentParser):
    """A parser that raises `UsageError`, so that a wrong command line is reported like all other bad input."""

    def __init__(self, **options: Any) -> None:
        # Without a width, argparse imports shutil and three compression libraries at each start.
        super().__init__(**options, formatter_class=partial(argparse.HelpFormatter, width=80))

    def error(self, message: str) -> NoReturn:
        """Raise the error. argparse words a mistake in one argument as `argument NAME: ...`."""
        if message.startswith("argument "):
            option, _, rule = message.removeprefix("argument ").partition(": ")
            raise UsageError(option, rule)
        raise UsageError("(arguments)", f"{message}; see `{self.prog} --help`")


def _integer(low: int, high: int, bounds: str) -> Callable[[str], int]:
    """Return the type of an integer from `low` to `high`, in any notation of Python, such as `0xff` or `1_000`."""

    def parse(text: str) -> int:
        with suppress(ValueError):
            if low <= (value := int(text, 0)) <= high:
                return value
        raise argparse.ArgumentTypeError(f"must be an integer from {bounds}, not {text!r}")

    return parse


unsigned: Final = _integer(0, 2**64 - 1, "0 to 2**64-1")
count: Final = _integer(1, 2**63 - 1, "1 to 2**63-1")
small_count: Final = _integer(1, 10_000, "1 to 10000")
_MAX_DIGITS: Final = 9


def seconds(text: str) -> int:
    """Parse a decimal number of seconds, and return nanoseconds. A float would round."""
    whole, _, fraction = text.partition(".")
    if not (whole + fraction).isdecimal() or max(len(whole), len(fraction)) > _MAX_DIGITS:
        raise argparse.ArgumentTypeError(f"must be a decimal number of seconds, not {text!r}")
    return int(whole or "0") * NS_PER_S + int(fraction.ljust(_MAX_DIGITS, "0"))


def add_json_option(parser: argparse.ArgumentParser) -> None:
    """Add `--json`. It has no default here, because the default of an action would overwrite a `--json` before its name."""
    parser.add_argument("--json", action="store_true", default=argparse.SUPPRESS, help="print JSON instead of text")


def add_overrides(parser: argparse.ArgumentParser) -> None:
    """Add `--bug` and `--option` to a command; `Overrides.parse(args.bug, args.option)` reads them."""
    parser.add_argument("--bug", metavar="NAME", action="append", default=[], help="enable a planted bug (repeatable)")
    parser.add_argument(
        "--option",
        metavar="SYSTEM.NAME=VALUE",
        action="append",
        default=[],
        help="set a packaged system's option on all its peers (repeatable)",
    )


def add_actions(parser: argparse.ArgumentParser, summaries: Mapping[str, str]) -> list[argparse.ArgumentParser]:
    """Add subcommands to a command, and return their parsers. `args.action` is the name of the chosen one."""
    subparsers = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions = []
    for name, summary in summaries.items():
        actions.append(subparsers.add_parser(name, help=summary, description=summary, epilog=parser.epilog))
        add_json_option(actions[-1])
    return actions


def refuse_with(args: argparse.Namespace, option: str, *names: str) -> None:
    """Refuse arguments that have no effect together with `option`.

    Raises:
        UsageError: If one of them was given.
    """
    for name in names:
        if getattr(args, name):
            raise UsageError(
                "NAME" if name == "names" else f"--{name.replace('_', '-')}", f"does nothing with {option}"
            )
