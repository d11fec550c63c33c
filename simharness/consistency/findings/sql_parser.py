"""Reads what an SQL query writes, locks and looks for, with sqlglot. Names are returned in lower case.

This module imports sqlglot, which is slow, so import it only when a report is made.
"""

import logging
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

import sqlglot
from sqlglot import exp

from simharness.processes.shared.interactions import SqlDialect

_LOCK_FUNCTIONS: Final = ("pg_advisory_", "pg_try_advisory_", "get_lock", "release_lock", "release_all_locks")
"""How the names of the functions begin that take or release a lock, in PostgreSQL and in MySQL."""


class ParsedSql(NamedTuple):
    """The effects of a query. The fields from `verb` on describe only its outermost statement."""

    tables: tuple[str, ...]
    """The written tables come first."""
    written_tables: tuple[str, ...]
    is_locking: bool
    """Whether it asks for a lock, as with `FOR UPDATE`, or releases one."""
    verb: str
    """Such as `select`, `insert` or `update`."""
    selected_columns: frozenset[str]
    """The columns that a SELECT returns or computes with. `*` stands for all."""
    assigned_columns: frozenset[str]
    """The columns that an UPDATE or an upsert changes in an existing row."""
    overwritten_columns: frozenset[str]
    """Those of `assigned_columns` whose new value reads no column and no subquery."""
    row: Mapping[str, str]
    """The constants that identify its rows: the equalities of the WHERE clause, or the values of one new row.

    Only numbers and strings count. A column that is missing here may have any value.
    """


@lru_cache(maxsize=1024)
def parse_sql(text: str, dialect: SqlDialect) -> ParsedSql | None:
    """Return what a query does, or None if sqlglot does not understand it or its written table is unclear."""
    logger = logging.getLogger("sqlglot")
    was_disabled = logger.disabled
    logger.disabled = True  # it warns about each statement that it does not know
    try:
        tree = sqlglot.parse_one(text, dialect=dialect)
    except Exception:  # noqa: BLE001  # deep nesting or a bug in the parser must not cost the user a report
        return None
    finally:
        logger.disabled = was_disabled
    if not tree.find(exp.Select, exp.Insert, exp.Update, exp.Delete, exp.Merge):
        return None
    if isinstance(tree, exp.Update | exp.Delete) and tree.this and tree.this.args.get("joins"):
        return None  # in MySQL, it may write any of the joined tables, and only the schema tells which

    written_tables = tuple(dict.fromkeys(_written_tables(tree)))
    cte_names = [cte.alias.lower() for cte in tree.find_all(exp.CTE)]
    named_tables = [table.name.lower() for table in tree.find_all(exp.Table)]
    tables = [*written_tables, *(name for name in named_tables if name and name not in cte_names)]
    functions = [function.name.lower() for function in tree.find_all(exp.Anonymous)]
    assignments = dict(_assignments(tree))
    return ParsedSql(
        tables=tuple(dict.fromkeys(tables)),
        written_tables=written_tables,
        is_locking=bool(tree.find(exp.Lock)) or any(name.startswith(_LOCK_FUNCTIONS) for name in functions),
        verb=tree.key,
        selected_columns=frozenset(_selected_columns(tree)),
        assigned_columns=frozenset(assignments),
        overwritten_columns=frozenset(column for column, value in assignments.items() if _reads_no_row(value)),
        row=dict(_inserted_values(tree) if isinstance(tree, exp.Insert) else _equalities(tree)),
    )


def _written_tables(tree: Any) -> Iterator[str]:
    for change in tree.find_all(exp.Insert, exp.Update, exp.Delete, exp.Merge, exp.Into):
        if change.this and (table := change.this.find(exp.Table)):  # the actions of a MERGE have no table
            yield table.name.lower()


def _selected_columns(tree: Any) -> Iterator[str]:
    if isinstance(tree, exp.Select):
        for item in tree.expressions:
            columns = item.find_all(exp.Column, exp.Star)
            yield from (column.name.lower() for column in columns if not isinstance(column.parent, exp.Count))


def _assignments(tree: Any) -> Iterator[tuple[str, Any]]:
    """Yield each column that the statement assigns to, with the assigned expression."""
    clause = tree if isinstance(tree, exp.Update) else tree.args.get("conflict")
    for item in clause.expressions if clause else ():
        if isinstance(item, exp.EQ):
            # `SET (a, b) = ...` has several columns. `SET tags[1] = ...` keeps the rest of the old value,
            # so its left side counts as a read.
            value = item if isinstance(item.left, exp.Bracket) else item.right
            yield from ((column.name.lower(), value) for column in item.left.find_all(exp.Column))


def _reads_no_row(value: Any) -> bool:
    """Tell whether an expression reads no row. In an upsert, `excluded` is the row that the client has sent."""
    reads_column = any(column.table.lower() != "excluded" for column in value.find_all(exp.Column))
    return not reads_column and not value.find(exp.Select)


def _equalities(tree: Any) -> Iterator[tuple[str, str]]:
    where = tree.args.get("where")
    own_table = tree.this.alias_or_name if isinstance(tree, exp.Update | exp.Delete) and tree.this else None
    conditions = [where.this] if where else []
    while conditions:
        condition = conditions.pop().unnest()
        if isinstance(condition, exp.And):
            conditions += [condition.right, condition.left]
        elif isinstance(condition, exp.EQ):
            column = condition.left
            value = _constant(condition.right)
            if not isinstance(column, exp.Column) or value is None:
                continue
            if own_table is None or column.table in ("", own_table):  # `UPDATE a ... FROM b WHERE b.id = 1`
                yield column.name.lower(), value


def _inserted_values(insert: Any) -> Iterator[tuple[str, str]]:
    rows = insert.expression.expressions if isinstance(insert.expression, exp.Values) else []
    if len(rows) == 1:
        for column, expression in zip(insert.this.expressions, rows[0].expressions, strict=False):
            if (value := _constant(expression)) is not None:
                yield column.name.lower(), value


def _constant(expression: Any) -> str | None:
    """Return the text of a number or a string. It may have a cast, as in `'...'::uuid`."""
    value = expression.this if isinstance(expression, exp.Cast) else expression
    return value.name if isinstance(value, exp.Literal) else None
