"""The argument parser, and the argument types and options that several commands share.

`unsigned`, `count`, `small_count` and `seconds` are meant for argparse's `type=`. The commands of
packaged systems use this module too.
"""

import argparse
from collections.abc import Callable, Iterable, Mapping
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
        self.option_with_words = ""
        """If the option with this `dest` is given, all that follows `--` goes to `args.words`, and is not parsed."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse the arguments, apart from the words of `option_with_words`."""
        if self.option_with_words and "--" in args:
            dashes = args.index("--")
            if getattr(super().parse_known_args(args[:dashes])[0], self.option_with_words) is not None:
                namespace, unknown = super().parse_known_args(args[:dashes], namespace)
                namespace.words = args[dashes + 1 :]
                return namespace, unknown
        return super().parse_known_args(args, namespace)

    def error(self, message: str) -> NoReturn:
        """Raise `UsageError`, naming the option if argparse's message has the form `argument NAME: ...`."""
        if message.startswith("argument "):
            option, _, rule = message.removeprefix("argument ").partition(": ")
            raise UsageError(option, rule)
        raise UsageError("(arguments)", f"{message}; see `{self.prog} --help`")


def _integer_parser(low: int, high: int, bounds: str) -> Callable[[str], int]:
    """Return a parser for integers from `low` to `high`. It accepts Python literals such as `0xff`."""

    def parse(text: str) -> int:
        with suppress(ValueError):
            value = int(text, 0)
            if low <= value <= high:
                return value
        raise argparse.ArgumentTypeError(f"must be an integer from {bounds}, not {text!r}")

    return parse


unsigned: Final = _integer_parser(0, 2**64 - 1, "0 to 2**64-1")
count: Final = _integer_parser(1, 2**63 - 1, "1 to 2**63-1")
small_count: Final = _integer_parser(1, 10_000, "1 to 10000")
_MAX_DIGITS: Final = 9
"""The limit on each side of the decimal point. Nine decimal places are nanoseconds."""


def seconds(text: str) -> int:
    """Parse a decimal number of seconds, and return nanoseconds. A float would round."""
    whole, _, fraction = text.partition(".")
    if not (whole + fraction).isdecimal() or max(len(whole), len(fraction)) > _MAX_DIGITS:
        raise argparse.ArgumentTypeError(f"must be a decimal number of seconds, not {text!r}")
    return int(whole or "0") * NS_PER_S + int(fraction.ljust(_MAX_DIGITS, "0"))


def add_json_option(parser: argparse.ArgumentParser) -> None:
    """Add `--json` to a command or subcommand."""
    # The root parser sets the default. A subcommand's default would overwrite an earlier `--json`.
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
        action = subparsers.add_parser(name, help=summary, description=summary, epilog=parser.epilog)
        add_json_option(action)
        actions.append(action)
    return actions


def require_utf8(words: Iterable[str], option: str, what: str) -> None:
    """Check that words have no undecodable bytes, which Python represents as lone surrogates.

    Raises:
        UsageError: If they have.
    """
    if any("\ud800" <= char <= "\udfff" for word in words for char in word):
        raise UsageError(option, f"{what} must be UTF-8")


def refuse_with(args: argparse.Namespace, option: str, *names: str) -> None:
    """Reject arguments that have no effect together with `option`. `names` are attributes of `args`.

    Raises:
        UsageError: If one of them was given.
    """
    for name in names:
        value = getattr(args, name)
        if value or value == "":  # an option that is given without its optional value is ""
            # `names` is a positional argument, which the help shows as NAME.
            spelling = "NAME" if name == "names" else f"--{name.replace('_', '-')}"
            raise UsageError(spelling, f"does nothing with {option}")
