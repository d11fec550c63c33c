"""Add the source text to the origins that a process reports, and attach them to its packets.

The origins of network traffic are not events, so they change neither a run's digest nor what its
checks see. They travel beside a packet's bytes, where `protocols/connections.py` finds them.
"""

import linecache
import tokenize
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from pathlib import PurePosixPath
from typing import Final

from simharness.processes.net import segments
from simharness.processes.protocols.marked_wire import MarkedWire
from simharness.processes.shared.process_protocol import OriginMark, RawOrigin
from simharness.processes.shared.statement_origins import CodeLine, StatementOrigin
from simharness.simulator.hosts.host import Wire
from simharness.support.project import installed_module
from simharness.support.safe_repr import printable

_MAX_LINES: Final = 8
"""In a longer statement, the line itself would be hard to find, so it is quoted alone."""
_LAYOUT_TOKENS: Final = (tokenize.COMMENT, tokenize.NL, tokenize.INDENT, tokenize.DEDENT)


class Origins:
    """The origins of one process's data. Call `add` for each turn, and then `attach` for each of its packets."""

    def __init__(self, project: Sequence[str]) -> None:
        self._project = tuple(project)
        self._pending: dict[tuple[int, int], list[OriginMark]] = {}
        """The marks that wait for the next packet of their connection, by its ports."""

    def add(self, marks: Iterable[OriginMark]) -> None:
        """Take the marks of a turn. Their data may be sent in a later turn."""
        for mark in marks:
            self._pending.setdefault(mark.ports, []).append(mark)

    def attach(self, wire: Wire, packet: bytes) -> Wire:
        """Return the wire of a packet, with the pending marks of its connection."""
        if not self._pending or wire.tag != segments.TCP:
            return wire
        segment = segments.decode(packet)
        marks = self._pending.pop((segment.source_port, segment.target_port), None)
        if marks is None:
            return wire
        return MarkedWire(wire.tag, wire.payload, tuple((mark.sequence, self.resolve(mark.origin)) for mark in marks))

    def resolve(self, origin: RawOrigin | None) -> StatementOrigin | None:
        """Return an origin as reports show it, or None if nothing is known about it."""
        if origin is None or not (origin.stack or origin.client_port or origin.job):
            return None
        stack = tuple(self.code_line(*frame) for frame in reversed(origin.stack))
        return StatementOrigin(stack=stack, client_port=origin.client_port, job=origin.job)

    def code_line(self, file: str, line: int, function: str) -> CodeLine:
        """Return a line with its source text, and with a path that is the same on all machines."""
        return _code_line(file, line, function, self._project)


@lru_cache(maxsize=4096)
def _code_line(file: str, line: int, function: str, project: tuple[str, ...]) -> CodeLine:
    source = printable(statement_at(file, line))
    return CodeLine(_short_path(file, project), line, function.rpartition("<locals>.")[2], source)


def _short_path(file: str, project: Sequence[str]) -> str:
    path = PurePosixPath(file)
    if (module := installed_module(file)) is not None:
        return module.replace(".", "/") + ".py" if path.suffix == ".py" else path.name
    folders = [folder for folder in project if path.is_relative_to(folder)]
    return str(path.relative_to(max(folders, key=len))) if folders else path.name


def statement_at(file: str, line: int) -> str:
    """Return the statement that includes a line, joined into one line. It is empty if the file cannot be read.

    A fragment such as `).all()` would tell a reader nothing.
    """
    statements = _wrapped_statements(file) if file.endswith(".py") else {}
    return statements.get(line) or linecache.getline(file, line).strip()


@lru_cache(maxsize=256)
def _wrapped_statements(file: str) -> dict[int, str]:
    """Map the number of each line that belongs to a statement of several lines to that statement."""
    statements: dict[int, str] = {}
    tokens: list[tokenize.TokenInfo] = []
    source_lines = iter(linecache.getlines(file))
    with suppress(tokenize.TokenError, SyntaxError):  # a frame may belong to a template
        for token in tokenize.generate_tokens(lambda: next(source_lines, "")):
            if token.type in _LAYOUT_TOKENS:
                continue
            tokens.append(token)
            if token.type == tokenize.NEWLINE:
                first_line, _ = tokens[0].start
                last_line, _ = token.start
                lines = range(first_line, last_line + 1)
                if 1 < len(lines) <= _MAX_LINES:
                    statements.update(dict.fromkeys(lines, _join(tokens)))
                tokens = []
    return statements


def _join(tokens: list[tokenize.TokenInfo]) -> str:
    text = tokens[0].string
    for previous, token in pairwise(tokens):
        needs_no_space = previous.string in ("(", "[", "{") or token.string in (")", "]", "}", ".")
        if previous.end != token.start and not needs_no_space:
            text += " "
        text += token.string
    return " ".join(text.split())  # a string may span lines too
