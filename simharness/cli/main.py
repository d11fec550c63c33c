"""Reads the command line, calls one command, turns structured errors into exit codes."""

import sys
from collections.abc import Sequence

from simharness.cli.commands import COMMANDS
from simharness.cli.exit_codes import ABORTED, BAD_INPUT, INTERRUPTED, PASSED
from simharness.cli.parser import CommandParser, WrongUsageError, cannot_be_loaded
from simharness.cli.stdio import complain, guarded
from simharness.model.errors import EngineAbort, InputError, RefusedError
from simharness.model.process import ended_by_signals
from simharness.model.safe_repr import printable
from simharness.model.version import VERSION
from simharness.registry import names, system_with
from simharness.system import Command


def parser(words: Sequence[str] = ()) -> CommandParser:
    """Return the parser of the command line. If `words` starts with a command, it knows only that one: a parser costs time."""
    root = CommandParser(prog="simharness", description="Deterministic simulation of distributed protocols.")
    root.add_argument("--version", action="version", version=f"simharness {VERSION}")
    root.set_defaults(json=False)
    first = _command(words[0]) if words else None
    if first is not None:
        root.add_commands({words[0]: first})
    else:
        known = [*COMMANDS, *names("commands")]
        root.add_commands({name: command for name in known if (command := _command(name)) is not None})
    return root


def _command(name: str) -> Command | None:
    """Return the command of a name. A system cannot replace one of the harness."""
    if name in COMMANDS:
        return COMMANDS[name]
    system = system_with("commands", name)
    return None if system is None else system.commands[name]


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. User errors never show a traceback."""
    words = [*(sys.argv[1:] if argv is None else argv)]
    if "" not in sys.path:
        sys.path.append("")  # as with `python -m`: scenario files may name host kinds in the working directory
    as_json = "--json" in words
    try:
        with guarded():
            code = _answered(words, as_json=as_json)
            sys.stdout.flush()
            return code
    except RefusedError as error:  # raised by standard output itself
        complain(error)
        return BAD_INPUT
    except KeyboardInterrupt:  # before the command has begun, or when it has ended
        complain("interrupted")
        return INTERRUPTED


def _answered(words: Sequence[str], *, as_json: bool) -> int:
    """Run one command, and report its errors."""
    try:
        try:
            args = parser(words).parse_args(words)
        except SystemExit:  # --help or --version has printed its text
            return PASSED
        with ended_by_signals():
            try:
                code: int = args.run(args)
            except KeyboardInterrupt:
                complain("interrupted")
                return INTERRUPTED
    except RefusedError as error:
        _refuse(error, as_json=as_json)
    except WrongUsageError as wrong:
        _refuse(wrong.refused, as_json=as_json, after=f"\n{wrong.usage}".rstrip())
    except (ImportError, SyntaxError, OSError) as error:
        _refuse(_refusal(error), as_json=as_json)
    except EngineAbort as abort:
        from simharness.cli.formatting import plain_abort  # noqa: PLC0415  # slow to import, and needed only here

        _report({"error": plain_abort(abort)}, as_json=as_json)
        complain(abort)
        return ABORTED
    else:
        return code
    return BAD_INPUT


def _refusal(error: Exception) -> InputError:
    """Return the error for a module that cannot be imported, or for a path that the command line did not name."""
    if isinstance(error, OSError):
        return InputError(file=str(error.filename or "(system)"), field="(io)", rule=error.strerror or str(error))
    return cannot_be_loaded(error)


def _refuse(error: RefusedError, *, as_json: bool, after: str = "") -> None:
    """Report refused input."""
    problems = [{name: printable(text) for name, text in p._asdict().items()} for p in error.problems]
    _report({"problems": problems}, as_json=as_json)
    complain(f"{error}{after}")


def _report(value: object, *, as_json: bool) -> None:
    """Print the JSON form of an error if `--json` was given."""
    if as_json:
        from simharness.model import canonical_json  # noqa: PLC0415

        print(canonical_json.pretty(value).decode())
