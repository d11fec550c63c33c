"""Writes the parts of the documentation that come from the argument parsers, the system calls and `properties/real`.

Run `python -m tests.generated_pages`.

Such a part stands between the lines `<!-- generated: NAME -->` and `<!-- end -->`. The result is committed, so
that the pages are complete on GitHub too.
"""

import argparse
import errno
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from properties.real.entries import read_entries
from properties.real.tables import summary_of_systems, table_of_findings
from simharness.cli.main import COMMANDS, build_parser
from simharness.pytest_plugin.session_state import all_options
from simharness.simulator.plugins.registry import names
from tests.documents import ROOT

PAGES = (
    "docs/reference/command_line.md",
    "docs/reference/pytest.md",
    "docs/reference/system_calls.md",
    "docs/systems/real_bugs.md",
)
PART = re.compile(r"(?<=<!-- generated: )(?P<name>[^\n]+) -->\n.*?(?=<!-- end -->)", re.DOTALL)
_CODE = re.compile(r"`[^`]+`|(--[a-z-]*|\B\.[a-z][\w/.]*\w)")
"""Text in backticks, or else an option, a path or a suffix that needs them."""


def commands() -> dict[str, argparse.ArgumentParser]:
    """Return the parser of each command that can run, by its name, such as `run` or `swim export`."""

    def leaves(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
        groups = [action for action in parser._actions if isinstance(action, argparse._SubParsersAction)]
        for child in groups[0].choices.values() if groups else ():
            yield from leaves(child)
        if not groups:
            yield parser

    parsers = [leaf for name in (*COMMANDS, *names("commands")) for leaf in leaves(build_parser([name]))]
    return {parser.prog.removeprefix("simharness "): parser for parser in parsers}


def pytest_options() -> argparse.ArgumentParser:
    """Return a parser with the options of the pytest plugin."""
    parser = argparse.ArgumentParser()
    for name, form in all_options().items():
        parser.add_argument(name, **form)
    return parser


def help_texts(parser: argparse.ArgumentParser) -> dict[str, str]:
    """Return the help of each argument by its syntax. All commands have `--help` and `--json`, so they are left out."""
    actions = [action for action in parser._actions if action.dest not in ("help", "json")]
    return {_syntax(action): (action.help or "") % {"default": action.default} for action in actions}


def _syntax(action: argparse.Action) -> str:
    """Return an argument as it is typed. The formatter of argparse differs between versions of Python."""
    name = "{" + ",".join(action.choices) + "}" if action.choices else action.metavar
    if isinstance(name, tuple):
        return f"{', '.join(action.option_strings)} {' '.join(name)}"
    value = {None: f"{name}", 0: "", "?": f"[{name}]", "*": f"[{name}...]", "+": f"{name}..."}[action.nargs]
    return f"{', '.join(action.option_strings)} {value}".strip()


def _markdown(text: str) -> str:
    return _CODE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text)


def _table(heading: str, rows: dict[str, str]) -> str:
    lines = [f"| {name} | {_markdown(text)} |" for name, text in rows.items()]
    return "\n".join([f"| {heading} | description |", "|---|---|", *lines])


def _arguments(heading: str, parser: argparse.ArgumentParser) -> str:
    return _table(heading, {f"`{syntax}`": text for syntax, text in help_texts(parser).items()})


def _command(parser: argparse.ArgumentParser) -> str:
    required = [_syntax(action) for action in parser._actions if action.required or not action.option_strings]
    usage = " ".join([parser.prog, "[OPTIONS]", *required])
    summary, exit_codes = (f"{text[0].upper()}{_markdown(text[1:])}." for text in (parser.description, parser.epilog))
    table = [_arguments("argument", parser)] if help_texts(parser) else []
    return "\n\n".join([f"`{usage}`", summary, *table, exit_codes])


def _names(calls: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in sorted(calls))


def _calls_with_notes(calls: Mapping[str, Any], support: object) -> str:
    """Return a table with one row for all calls that have the same note."""
    errors = {**errno.errorcode, errno.EOPNOTSUPP: "EOPNOTSUPP"}  # on Linux, and only there, ENOTSUP has its number too
    groups: dict[str, list[str]] = {}
    for name, call in calls.items():
        if call.support is support:
            groups.setdefault(f"`{errors[call.error]}`. {call.note}" if call.error else call.note, []).append(name)
    return _table("calls", {_names(names): note for note, names in groups.items()})


def parts() -> dict[str, str]:
    """Return the Markdown of each generated part, by its name."""
    # The tests of the core import this module, and may run without `processes/`.
    from simharness.processes.tracer.abi.x86_64 import CALL_NUMBERS
    from simharness.processes.tracer.calls.table import CALLS, Support

    parsers, entries = commands(), [*read_entries().values()]
    overview = {f"[`{name}`](#{name.replace(' ', '-')})": parser.description for name, parser in parsers.items()}
    # The short library tests mostly reproduce public bugs, so they are only in the table of findings.
    analyses = [entry for entry in entries if entry.folder.name != "libraries"]
    return {
        "commands": _table("command", overview),
        **{name: f"## {name}\n\n{_command(parser)}" for name, parser in parsers.items()},
        "pytest": _arguments("option", pytest_options()),
        "supported calls": _names(name for name, call in CALLS.items() if call.support is Support.SUPPORTED),
        "partly supported calls": _calls_with_notes(CALLS, Support.PARTLY),
        "refused calls": _calls_with_notes(CALLS, Support.REFUSED),
        "other calls": _names(CALL_NUMBERS.keys() - CALLS.keys()),
        "systems": summary_of_systems(analyses, ROOT / "docs/systems"),
        "findings": table_of_findings(entries, ROOT / "docs/systems"),
    }


def regenerated(page: str) -> str:
    """Return the text of a page with its generated parts up to date."""
    new = parts()
    return PART.sub(lambda old: f"{old['name']} -->\n\n{new[old['name']]}\n\n", ROOT.joinpath(page).read_text("utf-8"))


if __name__ == "__main__":
    for page in PAGES:
        ROOT.joinpath(page).write_text(regenerated(page), "utf-8")
