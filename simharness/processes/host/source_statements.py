"""Quote the Python statement at a source line, because a fragment such as `).all()` tells a reader nothing."""

import linecache
import tokenize
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import Final

_MAX_LINES: Final = 8
"""In a longer statement, the line itself would be hard to find, so it is quoted alone."""
_LAYOUT_TOKENS: Final = (tokenize.COMMENT, tokenize.NL, tokenize.INDENT, tokenize.DEDENT)


def statement_at(file: str, line: int) -> str:
    """Return the statement that includes a line, joined into one line. It is empty if the file cannot be read."""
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
