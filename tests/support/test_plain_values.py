"""The text of a plain value builds it again, and other values are refused."""

import collections
import dataclasses
import datetime as dt
import enum
import http
import math
import re
import types
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.support.plain_values import NotPlainError, decode, encode


class State(enum.StrEnum):
    OPEN = "open"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Order:
    content: Any
    attempts: int = dataclasses.field(init=False, default=0)


class Point(NamedTuple):
    x: Any


class Row(msgspec.Struct):
    key: Any


LEAVES = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.floats(), st.text(st.characters()), st.binary(), st.decimals()),
    *(st.fractions(), st.uuids(), st.complex_numbers(), st.dates(), st.timedeltas(), st.ip_addresses()),
    *(st.datetimes(timezones=st.timezones()), st.times(timezones=st.just(dt.UTC)), st.from_type(Access)),
)
VALUES = st.recursive(
    LEAVES,
    lambda parts: st.one_of(
        *(st.lists(parts), st.tuples(parts), st.dictionaries(st.integers(), parts)),
        *(st.builds(record, parts) for record in (Order, Point, Row)),
    ),
    max_leaves=4,
)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(VALUES)
def test_a_value_comes_back_with_the_same_repr(value) -> None:
    assert repr(decode(encode(value))) == repr(value).replace(".no_cache", "")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Order({State.OPEN: (Decimal("sNaN"),)}), "Order(content={State.OPEN: (Decimal('sNaN'),)})"),
        ([Access.READ | Access.WRITE, Access(0), http.HTTPStatus.OK], "[Access(3), Access(0), http.HTTPStatus.OK]"),
        ([frozenset("cab"), set(), {1}], "[frozenset({'a', 'b', 'c'}), set(), {1}]"),
        ([-math.inf, -0.0, math.nan, 1 << 20_000], f"[-inf, -0.0, nan, 0x1{'0' * 5_000}]"),
        (dt.time(2, 30, tzinfo=ZoneInfo("UTC"), fold=1), "time(2, 30, tzinfo=ZoneInfo('UTC'), fold=1)"),
        (collections.deque([Path("a/b")], 2), "deque([PosixPath('a/b')], maxlen=2)"),
        (collections.defaultdict(list, a=[Order, encode]), "collections.defaultdict(list, {'a': [Order, encode]})"),
        ([range(3), types.SimpleNamespace(a=1)], "[range(0, 3), types.SimpleNamespace(a=1)]"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_text_is_readable(value, text: str) -> None:
    assert encode(value, globals()) == text
    assert type(decode(text, globals())) is type(value)


def test_a_variable_hides_no_class() -> None:
    namespace = {"datetime": dt.datetime, "date": 3, "Decimal": Order}
    assert encode([dt.date(2020, 1, 2), Decimal(1)], namespace) == "[date(2020, 1, 2), decimal.Decimal('1')]"
    assert decode("datetime.date(2020, 1, 2)", namespace) == dt.date(2020, 1, 2)


def test_other_values_are_refused_by_their_part() -> None:
    class Local(enum.Enum):
        ONE = 1

    changed, cycle = Order(1), []
    changed.attempts = 2
    cycle.append(cycle)
    for value, message in [
        ([1, len], "<built-in function len> is not plain data"),
        (Order(object()), "<object object"),
        (Local.ONE, "define it at the top level"),
        (lambda: 1, "<lambda> cannot be imported"),
        (changed, "does not restore"),
        (cycle, "RecursionError"),
        (type("Text", (str,), {})("a"), "'a' is not plain data"),
    ]:
        with pytest.raises(NotPlainError, match=re.escape(message)):
            encode(value)


@pytest.mark.parametrize("text", ["", "[1", "print(1)", "os.getpid()", "1 + 1", "Missing(1)", "date(0, 0, 0)"])
def test_a_bad_text_gets_one_error(text: str) -> None:
    with pytest.raises(NotPlainError, match="is not a plain value"):
        decode(text)


def test_a_text_from_an_unknown_source_names_no_function() -> None:
    """A record could call it."""
    assert decode("Order(State.OPEN)", globals(), only_data=True) == Order(State.OPEN)
    with pytest.raises(NotPlainError, match="the function encode is not plain data"):
        decode("Order(encode)", globals(), only_data=True)
