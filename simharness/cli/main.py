"""The `simharness` command: parses the command line, runs a subcommand, and reports its errors.

To add a command, list it in `_CORE_COMMANDS` with its module, summary and exit codes. The
module defines `add_options(parser)` and `run(args)`, which returns the exit code. Besides its own
options, `args` has `json` and the raw `argv`. Only the chosen command is imported, to start quickly.

A plugin adds commands with `Plugin.commands`, and builds on one of ours with `Plugin.extended_commands`.
"""

import argparse
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final

from simharness.cli.arguments import ArgumentParser, add_json_option
from simharness.cli.exit_codes import ABORTED, BAD_INPUT, INTERRUPTED, JUDGED, PASSED, WRITTEN
from simharness.cli.pytest_config import pytest_pythonpath
from simharness.cli.stdio import guarded_stdout, print_error
from simharness.simulator.plugins.plugin import Subcommand
from simharness.simulator.plugins.registry import extension_plugins, names, plugin_with
from simharness.support import own_package
from simharness.support.errors import EngineAbort, InputError, OperationalError, RefusedError
from simharness.support.forced_exit import ForcedExit
from simharness.support.interrupts import notes_of
from simharness.support.process_state import ended_by_signals
from simharness.support.safe_repr import describe_exception, is_under_test, printable, responsible_frame
from simharness.support.stale_bytecode import ignore_stale_bytecode
from simharness.support.version import VERSION

_START: Final = "get started"
_RUN: Final = "run scenarios"
_SEARCH: Final = "search for failures"
_UNDERSTAND: Final = "understand a failure"
_BUNDLES: Final = "work with saved runs (bundles)"
_PURPOSES: Final = (_START, _RUN, _SEARCH, _UNDERSTAND, _BUNDLES)
_CORE_COMMANDS: Final = {
    "new": Subcommand(
        "simharness.cli.commands.new_command", "create an example project with a planted bug", WRITTEN, _START
    ),
    "run": Subcommand(
        "simharness.cli.commands.run_command",
        "run scenarios and print their verdicts",
        f"{JUDGED}, 4 run aborted",
        _RUN,
        runs_project_code=True,
    ),
    "check": Subcommand(
        "simharness.cli.commands.check_command",
        "validate scenario files without running them",
        "0 valid, 2 bad input",
        _RUN,
        runs_project_code=True,
    ),
    "watch": Subcommand(
        "simharness.cli.commands.watch_command",
        "rerun a scenario or a property after each edit",
        "2 bad input, 130 interrupted",
        _RUN,
        runs_project_code=True,
    ),
    "sweep": Subcommand(
        "simharness.cli.commands.sweep_command",
        "run a scenario or a property with many seeds",
        "0 Pass, 1 Fail or nondeterminism, 2 bad input, 3 Inconclusive or untested, 4 run aborted",
        _SEARCH,
        runs_project_code=True,
    ),
    "bugs": Subcommand(
        "simharness.cli.commands.bugs_command",
        "check that the tests find each planted bug",
        "0 all found, 1 a bug was missed or wrongly shrunk, 2 bad input",
        _SEARCH,
    ),
    "view": Subcommand(
        "simharness.cli.commands.view_command",
        "write an HTML page of a run",
        WRITTEN,
        _UNDERSTAND,
        runs_project_code=True,
    ),
    "explain": Subcommand(
        "simharness.cli.commands.explain_command",
        "show which faults cause a failure",
        "0 explained, 2 bad input or no failure",
        _UNDERSTAND,
        runs_project_code=True,
    ),
    "shrink": Subcommand(
        "simharness.cli.commands.shrink_command",
        "minimise a failing scenario",
        "0 minimal, 2 bad input or no failure, 3 --max-runs reached",
        _UNDERSTAND,
        runs_project_code=True,
    ),
    "replay": Subcommand(
        "simharness.cli.commands.replay_command",
        "rerun a bundle's scenario and compare digests",
        "0 equal, 1 different, 2 bad input, 4 run aborted",
        _BUNDLES,
        runs_project_code=True,
    ),
    "diff": Subcommand(
        "simharness.cli.commands.diff_command",
        "show the first difference between two bundles",
        "0 equal, 1 different, 2 bad input",
        _BUNDLES,
    ),
    "eval": Subcommand("simharness.cli.commands.eval_command", "re-evaluate a bundle's assertions", JUDGED, _BUNDLES),
}


def _built_in_commands() -> dict[str, Subcommand]:
    commands = dict(_CORE_COMMANDS)
    for plugin in extension_plugins():
        commands |= plugin.commands
        for name, module in plugin.extended_commands.items():
            assert commands[name] is _CORE_COMMANDS[name], "only one plugin can extend a command"
            commands[name] = commands[name]._replace(module=module)
    return dict(sorted(commands.items(), key=lambda item: _PURPOSES.index(item[1].purpose)))


COMMANDS: Final = _built_in_commands()
"""The commands of the core and of the packages that extend it, in the order of `--help`. Installed systems can add more."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. Bad input is reported without a traceback."""
    if argv is None:
        argv = sys.argv[1:]
    ignore_stale_bytecode()
    if "" not in sys.path:
        sys.path.append("")  # as with `python -m`: scenario files may name host kinds in the working directory
    try:
        with guarded_stdout():
            code = _run_and_report_errors(argv or ["--help"])
            sys.stdout.flush()
            return code
    except OperationalError as error:  # standard output cannot be written
        print_error(error)
        return BAD_INPUT
    except KeyboardInterrupt:  # before or after the command
        print_error("interrupted")
        return INTERRUPTED


class _RootParser(ArgumentParser):
    """The parser of `simharness` itself. It lists the commands in groups, which argparse cannot do."""

    def format_help(self) -> str:
        """Return the usual help, followed by the commands."""
        groups: dict[str, dict[str, Subcommand]] = {}
        for name, command in (COMMANDS | _system_commands()).items():
            groups.setdefault(command.purpose, {})[name] = command
        width = max(len(name) for commands in groups.values() for name in commands)
        lines = [super().format_help()]
        for heading, commands in groups.items():
            lines.append(f"{heading}:")
            lines.extend(f"  {name:{width}}  {command.summary}" for name, command in commands.items())
            lines.append("")
        return "\n".join(lines)


def _system_commands() -> dict[str, Subcommand]:
    """Return the commands that installed systems add."""
    commands = {}
    for name in names("commands"):
        if name not in COMMANDS:
            command = _find_command(name)
            assert command is not None
            commands[name] = command
    return commands


def build_parser(argv: Sequence[str]) -> ArgumentParser:
    """Return a parser for the command in `argv`, or a parser for the help if `argv` names none.

    Raises:
        InputError: If the module of that command cannot be imported.
    """
    root = _RootParser(prog="simharness", description="Deterministic simulation of distributed systems.")
    root.add_argument("--version", action="version", version=f"simharness {VERSION}")
    root.set_defaults(json=False)
    subparsers = root.add_subparsers(
        dest="command", metavar="COMMAND", required=True, parser_class=ArgumentParser, help="one of the commands below"
    )
    chosen = _find_command(argv[0]) if argv else None
    commands = COMMANDS | _system_commands() if chosen is None else {argv[0]: chosen}
    for name, command in commands.items():
        epilog = f"exit codes: {command.exit_codes}"
        parser = subparsers.add_parser(name, description=command.summary, epilog=epilog)
        if chosen is not None:
            try:
                module = import_module(command.module)
            except Exception as error:
                raise _import_error(error) from error
            add_json_option(parser)
            module.add_options(parser)
            parser.set_defaults(run=module.run, runs_project_code=command.runs_project_code)
    return root


def _find_command(name: str) -> Subcommand | None:
    """Look up a command. Built-in commands take precedence over those of systems."""
    if name in COMMANDS:
        return COMMANDS[name]
    plugin = plugin_with("commands", name)
    return None if plugin is None else plugin.commands[name]


def _run_command(argv: Sequence[str]) -> int:
    try:
        args = build_parser(argv).parse_args(argv, argparse.Namespace(argv=argv))
    except SystemExit:  # --help or --version has printed its text
        return PASSED
    if args.runs_project_code:
        sys.path[:0] = [folder for folder in pytest_pythonpath() if folder not in sys.path]
    with ForcedExit(INTERRUPTED), ended_by_signals():
        try:
            code: int = args.run(args)
        except KeyboardInterrupt as interrupt:  # caught inside the block, where a second signal cannot raise
            print_error("\n".join(["interrupted", *notes_of(interrupt)]))
            return INTERRUPTED
        return code


def _run_and_report_errors(argv: Sequence[str]) -> int:
    """Run a command, and turn the errors that users can cause into a message and an exit code."""
    try:
        return _run_command(argv)
    except EngineAbort as abort:
        from simharness.cli.formatting import plain_abort  # noqa: PLC0415  # slow to import

        _report_error(argv, abort, {"error": plain_abort(abort)})
        return ABORTED
    except RefusedError as error:
        _report_refusal(argv, error)
    except (ImportError, SyntaxError) as error:
        _report_refusal(argv, _import_error(error))
    except (OperationalError, OSError) as error:
        if isinstance(error, OSError) and error.filename is not None:
            rule = error.strerror or str(error)
            _report_refusal(argv, InputError(file=str(error.filename), field="(io)", rule=rule))
        else:
            _report_error(argv, error, {"message": printable(str(error))})
    except Exception as error:
        frame = responsible_frame(error)
        if frame is None or frame.filename.startswith(own_package.PACKAGE) or not is_under_test(frame.filename):
            raise  # our own defect, whose report needs the traceback
        rule = f"`{frame.name}` raised {describe_exception(error)}"  # a fault's `describe`, say, or a hook
        _report_refusal(argv, InputError(file=frame.filename, field=f"line {frame.lineno}", rule=rule))
    return BAD_INPUT


def _report_refusal(argv: Sequence[str], refusal: RefusedError) -> None:
    """Report bad input. Each of its problems has a file, a field and the rule that was broken."""
    problems = []
    for problem in refusal.problems:
        fields = problem._asdict()
        problems.append({name: printable(text) if text else text for name, text in fields.items()})
    _report_error(argv, refusal, {"problems": problems})


def _report_error(argv: Sequence[str], error: Exception, as_json: object) -> None:
    """Print an error to standard error, and with `--json` also to standard output."""
    if "--json" in argv:  # not `args.json`: parsing may have failed
        from simharness.support import canonical_json  # noqa: PLC0415  # slow to import

        print(canonical_json.pretty(as_json).decode())
    print_error(error)


def _import_error(error: Exception) -> InputError:
    """Return the error for code that cannot be imported, with its file and line."""
    frame = responsible_frame(error)
    rule = f"cannot be loaded: {describe_exception(error)}"
    if isinstance(error, SyntaxError) and error.filename:
        return InputError(file=error.filename, field=f"line {error.lineno}", rule=rule)
    if frame is None:
        return InputError(file="(code)", field="(import)", rule=rule)
    return InputError(file=frame.filename, field=f"line {frame.lineno}", rule=rule)
