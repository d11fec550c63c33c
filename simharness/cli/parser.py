"""Parses the command line. A command's module is imported when its arguments are parsed, so that `check` starts fast."""

import argparse
import re
from collections.abc import Mapping
from importlib import import_module
from types import ModuleType
from typing import Any, Final, NoReturn

from simharness.model.errors import InputError, RefusedError
from simharness.model.safe_repr import describe_exception, responsible_frame
from simharness.system import Command

_WIDTH: Final = 100
_OF_ONE: Final = r"(?s)argument (?P<name>[^:]+): (?P<rule>.*)"
_OF_VALUE: Final = r"(?s)invalid (?P<kind>.*) value: (?P<value>.*)"


class WrongUsageError(Exception):
    """An invalid command line: the mistake, and the correct usage."""

    def __init__(self, refused: RefusedError, usage: str) -> None:
        super().__init__(str(refused))
        self.refused, self.usage = refused, usage


def _plain_formatter(prog: str) -> argparse.HelpFormatter:
    """Return a formatter that does not ask for the width of the terminal: that imports much, and every new argument makes one."""
    return argparse.HelpFormatter(prog, width=_WIDTH)


class CommandParser(argparse.ArgumentParser):
    """Reports a wrong command line in the same three-line form as other bad input. Options and names may come in any order."""

    _mixing = False
    _module: str | None = None

    def __init__(self, **options: Any) -> None:
        super().__init__(**options, formatter_class=_plain_formatter)

    def format_help(self) -> str:
        """Return the help, as wide as the terminal."""
        self.formatter_class = argparse.HelpFormatter
        return super().format_help()

    def add_commands(self, commands: Mapping[str, Command]) -> None:
        """Add commands. Only the one that is called gets its options."""
        choices = self.add_subparsers(
            prog=self.prog, dest="command", metavar="COMMAND", required=True, parser_class=CommandParser
        )
        for name, command in commands.items():
            codes = f"exit codes: {command.exit_codes}"
            parser = choices.add_parser(name, help=command.summary, description=command.summary, epilog=codes)
            parser._module = command.module  # noqa: SLF001  # of this class

    def load_options(self) -> None:
        """Import the command's module and add its options, the first time."""
        if self._module is not None:
            module, self._module = _load(self._module), None
            _add_json(self)
            module.add_options(self)
            self.set_defaults(run=getattr(module, "run", None))

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the command line. Refuse unknown arguments here, so that the error shows the usage of the right command."""
        if self._mixing:
            return super().parse_known_args(args, namespace)
        self.load_options()
        self._mixing = True
        try:
            found, rest = super().parse_known_args(args, namespace)
            has_list = any(action.nargs in ("*", "+") for action in self._get_positional_actions())
            if rest and has_list and "--" not in args:  # the mixed form is slow, and it loses `--`
                found, rest = super().parse_known_intermixed_args(args)
        finally:
            self._mixing = False
        if rest:
            self.error(f"unrecognized arguments: {' '.join(rest)}")
        return found, rest

    def error(self, message: str) -> NoReturn:
        """Refuse the command line."""
        field, rule = "(arguments)", message.replace("\n", " ")
        if one := re.fullmatch(_OF_ONE, rule):
            field, rule = one["name"], one["rule"]
        if value := re.fullmatch(_OF_VALUE, rule):
            article = "an" if value["kind"].startswith(tuple("aeiou")) else "a"
            rule = f"must be {article} {value['kind']}, not {value['value']}"
        refused = InputError(file="(command line)", field=field, rule=rule)
        raise WrongUsageError(refused, self.format_usage())


def _add_json(parser: argparse.ArgumentParser) -> None:
    """Add `--json` without a default: the option may also come before the name of a nested command."""
    parser.add_argument(
        "--json", action="store_true", default=argparse.SUPPRESS, help="print one JSON object instead of text"
    )


def add_actions(parser: argparse.ArgumentParser, summaries: Mapping[str, str]) -> list[argparse.ArgumentParser]:
    """Add actions to a command: `args.action` is the name of the one that is called. Return their parsers."""
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    added = []
    for name, summary in summaries.items():
        added.append(actions.add_parser(name, help=summary, description=summary, epilog=parser.epilog))
        _add_json(added[-1])
    return added


def refuse_with(args: argparse.Namespace, option: str, *names: str) -> None:
    """Refuse arguments that have no effect together with `option`.

    Raises:
        InputError: If any of these was given.
    """
    for name in names:
        if getattr(args, name):
            field = "NAME" if name == "names" else f"--{name.replace('_', '-')}"
            raise InputError(file="(command line)", field=field, rule=f"does nothing with {option}")


def _load(module: str) -> ModuleType:
    """Import the module of a command.

    Raises:
        InputError: If its code, or a module that it imports, cannot be loaded.
    """
    try:
        return import_module(module)
    except Exception as error:
        raise cannot_be_loaded(error) from error


def cannot_be_loaded(error: Exception) -> InputError:
    """Name the file and the line of code that cannot be loaded."""
    frame = responsible_frame(error)
    file, line = ("(code)", None) if frame is None else (frame.filename, frame.lineno)
    if isinstance(error, SyntaxError) and error.filename:
        file, line = error.filename, error.lineno
    return InputError(file=file, field=f"line {line}", rule=f"cannot be loaded: {describe_exception(error)}")
