"""Reads parts of an SQL statement from its text, and shortens statements for reports.

This module matches keywords and does not parse SQL. A statement that it does not understand has no
verb, assignments or conditions, so a diagnosis finds no proof in it.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

_STRING: Final = r"'(?:[^']|'')*'"
_LITERAL: Final = rf"{_STRING}|-?\b\d+(?:\.\d+)?\b"
_CAST: Final = re.compile(r"::\w+(?:\[\])?")
_TABLE_PREFIX: Final = r"""["`]?\b[A-Za-z_]\w*["`]?\.(?=["`A-Za-z_])"""

_VERB: Final = re.compile(r"(?i)[\s(]*(SELECT|INSERT|UPDATE|DELETE(?= FROM)|REPLACE|WITH)\b")
_WRITTEN_TABLE: Final = re.compile(
    r'(?i)\s*(?:UPDATE|(?:INSERT|REPLACE)(?: IGNORE| OR \w+)? INTO|DELETE FROM)\s+(?:["`\w]+\.)?["`]?(\w+)'
)
BEGINS: Final = re.compile(r"(?i)\s*(?:BEGIN|START TRANSACTION)\b")
COMMITS: Final = re.compile(r"(?i)\s*(?:COMMIT|END)\b")
ROLLS_BACK: Final = re.compile(r"(?i)\s*ROLLBACK\b(?! TO)")
SETS_SAVEPOINT: Final = re.compile(r"""(?i)\s*SAVEPOINT ["`]?(\w+)""")
ROLLS_BACK_TO: Final = re.compile(r"""(?i)\s*ROLLBACK TO (?:SAVEPOINT )?["`]?(\w+)""")
LOCKS_ROWS: Final = re.compile(r"(?i)\bFOR (?:NO KEY )?UPDATE\b|\bFOR SHARE\b|\bLOCK IN SHARE MODE\b")
UPSERTS: Final = re.compile(r"(?i)\bDO UPDATE\b|\bON DUPLICATE KEY UPDATE\b|^\s*INSERT OR REPLACE\b")
AGGREGATES: Final = re.compile(r"(?i)\b(?:count|max|min|sum|exists) ?\(")

_SET_LIST: Final = re.compile(r"(?i)UPDATE \S+ SET (.+?)(?: WHERE | RETURNING |$)")
_SELECT_LIST: Final = re.compile(r"(?i)SELECT (.+?) FROM ")
_INSERT_LISTS: Final = re.compile(r"(?i)INSERT [^(]+\((.+?)\) VALUES ?\((.+?)\)")
_LIST_ITEM: Final = re.compile("[^,]+")
_EQUALITY: Final = re.compile(rf"(\w+) ?= ?({_LITERAL})")
_SHORT_CHARS: Final = 70


def verb_of(text: str) -> str:
    """Return the first keyword of a statement that reads or writes rows, or "" for any other text."""
    found = _VERB.match(text)
    return found[1].upper() if found else ""


def is_control(text: str) -> bool:
    """Tell whether a statement begins or ends a transaction."""
    return any(pattern.match(text) for pattern in (BEGINS, COMMITS, ROLLS_BACK))


def written_table(text: str) -> str:
    """Return the table of an INSERT, UPDATE or DELETE, or "" for any other text."""
    found = _WRITTEN_TABLE.match(text)
    return found[1].lower() if found else ""


def mentions(text: str, names: Iterable[str]) -> bool:
    """Tell whether one of the names occurs as a whole word."""
    return any(re.search(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", text) for name in names)


def assignments(text: str) -> dict[str, str]:
    """Return the expression that an UPDATE assigns to each column."""
    text = _plain(text)
    found = _SET_LIST.match(_outline(text))
    if found is None:
        return {}
    values = {}
    for item in _list_items(text, found, group=1):
        column, _, value = item.partition("=")
        values[column.strip()] = _CAST.sub("", value.strip())
    return values


def selected_columns(text: str) -> list[str]:
    """Return the columns and expressions that a SELECT lists."""
    text = _plain(text)
    found = _SELECT_LIST.match(_outline(text))
    return _list_items(text, found, group=1) if found else []


def equalities(text: str) -> dict[str, str]:
    """Return the columns that a WHERE clause compares with one constant each. With OR, none is certain."""
    _, *conditions = re.split(r"(?i) WHERE ", _plain(text), maxsplit=1)
    condition = "".join(conditions)
    if mentions(re.sub(_STRING, "", condition), ["OR", "NOT"]):
        return {}
    return {column: value.strip("'") for column, value in _EQUALITY.findall(condition)}


def literals(text: str) -> set[str]:
    """Return the strings and numbers of a statement, without quotes."""
    return {value.strip("'") for value in re.findall(_LITERAL, text)}


def uses_column(text: str, column: str) -> bool:
    """Tell whether a query returns a column or depends on it."""
    return mentions(text, [column]) or re.search(r"[ .]\*", text) is not None


def short_sql(text: str, columns: Sequence[str]) -> str:
    """Shorten a long statement of an ORM. Its lists keep only these columns, or else their first item."""
    if len(text) <= _SHORT_CHARS:
        return text
    text = _plain(text, keeps_prefixes=" JOIN " in text.upper())
    outline = _outline(text)
    found = _SELECT_LIST.match(outline) or _SET_LIST.match(outline) or _INSERT_LISTS.match(outline)
    if len(text) <= _SHORT_CHARS or found is None:
        return text

    names = [item.partition("=")[0] for item in _list_items(text, found, group=1)]
    wanted = [index for index, name in enumerate(names) if mentions(name, columns)] or [0]
    for group in range(len(found.groups()), 0, -1):  # backwards, so that the earlier positions stay valid
        items = _list_items(text, found, group)
        kept = [item for index, item in enumerate(items) if index in wanted]
        if len(kept) < len(items):
            kept.append("...")
        text = text[: found.start(group)] + ", ".join(kept) + text[found.end(group) :]
    return text


def _plain(text: str, *, keeps_prefixes: bool = False) -> str:
    """Remove the quotes around names, the table before each column, and extra whitespace."""
    noise = '["`]' if keeps_prefixes else rf'(?!(?i:excluded)\.)(?<!\w){_TABLE_PREFIX}|["`]'
    without_noise = re.sub(f"({_STRING})|{noise}", lambda found: found[1] or "", text)
    return " ".join(without_noise.split())


def _outline(text: str) -> str:
    """Blank out strings and inner parentheses, whose commas and keywords separate nothing. The length stays."""
    depth = -1 if verb_of(text) == "INSERT" else 0  # the lists of an INSERT are in parentheses
    chars = []
    for char in re.sub(_STRING, lambda found: "_" * len(found[0]), text):
        if char == "(":
            depth += 1
        chars.append("_" if depth > 0 else char)
        if char == ")":
            depth -= 1
    return "".join(chars)


def _list_items(text: str, in_outline: re.Match[str], group: int) -> list[str]:
    """Return the items of a comma-separated list that was found in the outline of `text`."""
    items = _LIST_ITEM.finditer(in_outline.string, *in_outline.span(group))
    return [text[item.start() : item.end()].strip() for item in items]
