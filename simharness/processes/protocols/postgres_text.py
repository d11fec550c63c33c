"""Remove comments and line breaks from a PostgreSQL query. Unlike those of MySQL and SQLite, its comments nest."""

import re
from typing import Final

from simharness.processes.protocols.sql import DOLLAR_QUOTED, STRING

_QUOTED: Final = rf'(?P<quoted>{STRING}|"[^"]*"|{DOLLAR_QUOTED})'
_COMMENT_START: Final = re.compile(rf"{_QUOTED}|--[^\n]*|/\*", re.DOTALL)
"""Quoted text and line comments match too, so that a `/*` inside them is skipped."""
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_SPACE: Final = re.compile(rf"{_QUOTED}|(?:\s|--[^\n]*)+", re.DOTALL)
"""Spaces and line comments outside of quotes."""


def one_line(sql: str) -> str:
    """Return a query for a report. On one line, a comment with `--` would seem to include the rest of the query."""
    return _SPACE.sub(lambda match: match["quoted"] or " ", without_block_comments(sql)).strip()


def without_block_comments(sql: str) -> str:
    """Replace each `/* */` comment with a space."""
    if "/*" not in sql:  # each statement of a run passes through here
        return sql
    position = 0
    while match := _COMMENT_START.search(sql, position):
        if match[0] == "/*":
            sql = f"{sql[: match.start()]} {sql[_comment_end(sql, match.start()) :]}"
            position = match.start()
        else:
            position = match.end()
    return sql


def _comment_end(sql: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(sql, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    return len(sql)
