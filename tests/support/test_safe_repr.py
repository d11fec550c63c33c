"""Words for foreign values and exceptions: one line, short, the same in every process."""

import json
import subprocess
import sys
from collections.abc import Callable
from itertools import combinations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.simulator.disk.interface import write_atomically
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError
from simharness.support.safe_repr import describe_exception, shown, text_of
from tests.documents import ROOT

_PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.text("ab", max_size=3) | st.binary(max_size=3),
    lambda inner: (
        st.lists(inner, max_size=3) | st.tuples(inner) | st.dictionaries(st.text("ab", max_size=2), inner, max_size=2)
    ),
    max_leaves=4,
)
_HASHED = """
from simharness.support.safe_repr import shown, describe_exception
print(shown({"a", "b", "c", ("d", frozenset({"e", "f", "g"}))}), shown([object(), lambda: 0, {1: object}]))
try:
    raise ValueError(f"this {object()} is odd")
except ValueError as error:
    print(describe_exception(error))
"""


@given(value=_PLAIN)
def test_plain_data_is_shown_as_python_writes_it(value: Any) -> None:
    """What has one spelling keeps it."""
    assert shown(value) == repr(value)


def test_the_text_knows_neither_hash_seed_nor_address() -> None:
    """Two processes with different hash seeds say the same about sets, objects and exceptions."""
    said = [
        subprocess.run(
            [sys.executable, "-c", _HASHED],
            cwd=ROOT,
            env={"PYTHONHASHSEED": seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for seed in ("1", "2")
    ]
    assert said[0] == said[1]
    assert said[0].splitlines() == [
        "{'a', 'b', 'c', ('d', frozenset({'e', 'f', 'g'}))} [<object>, <function>, {1: <class 'object'>}]",
        "ValueError: this <object object at 0x...> is odd (<string>, line 5)",
    ]


@pytest.mark.parametrize(
    "value", [1 << 33_333, "x" * 10**6, b"x" * 10**6, [["x" * 99] * 99] * 99, [[[[[[1]]]]]]], ids=range(5)
)
def test_no_value_is_too_large(value: Any) -> None:
    """Whatever a host returns, its words are a line."""
    assert len(shown(value)) < 250


def test_an_exception_whose_text_fails() -> None:
    """Its type and line are still there; text of several lines is one."""

    class Odd(Exception):  # noqa: N818
        def __str__(self) -> str:
            raise RuntimeError

    with pytest.raises(Odd) as caught:
        raise Odd
    assert describe_exception(caught.value).startswith("Odd (test_safe_repr.py, line ")
    assert text_of(ValueError("one\ntwo")) == "one\\ntwo"


def _ends_in_json() -> None:
    json.loads("{")


def _ends_in_the_harness() -> None:
    write_atomically(None, "name", b"")  # type: ignore[arg-type]


def _ends_in_an_installed_package() -> None:
    pytest.fail("reason")


@pytest.mark.parametrize("call", [_ends_in_json, _ends_in_the_harness, _ends_in_an_installed_package])
def test_the_line_of_the_user_is_named(call: Callable[[], None]) -> None:
    """An exception that a library raises names the line under test that called the library."""
    with pytest.raises(BaseException) as caught:  # noqa: PT011  # the type is not what is tested
        call()
    line = call.__code__.co_firstlineno + 1
    assert describe_exception(caught.value).endswith(f" (test_safe_repr.py, line {line})")


def test_a_missing_module_names_no_line_of_the_standard_library() -> None:
    """No code under test is involved, so only the exception is named."""
    with pytest.raises(InputError, match=r"No module named 'no_such_module' \(code_reference.py"):
        load_reference("no_such_module:x")


@pytest.mark.parametrize("form", ["<Order object at {}>", "<weakref at {}; to 'Order'>", "[<Task at {} state=new>]"])
def test_no_cut_of_a_repr_leaves_a_part_of_its_address(form: str) -> None:
    first, second = form.format("0x7fb44c0d1e50"), form.format("0x55a91372f6c8")
    for head, tail in combinations(range(len(first)), 2):
        texts = {text_of(ValueError(f"{text[:head]}...{text[tail:]}")) for text in (first, second)}
        assert len(texts) == 1, texts


@pytest.mark.parametrize("text", ["assert 1234...7890 > 5", "'ab12...cd34' == 'ab12...cd35'", "0x12ab...34cd -> 7"])
def test_other_shortened_numbers_stay(text: str) -> None:
    assert text_of(ValueError(text)) == text


@pytest.mark.parametrize("value", [set(), frozenset(), {}, [], (), [set()]], ids=repr)
def test_empty_containers_are_shown_like_their_repr(value: object) -> None:
    """An empty set must not look like an empty dictionary."""
    assert shown(value) == repr(value)
