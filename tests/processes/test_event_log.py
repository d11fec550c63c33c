"""What a program prints and logs reaches a check unchanged, apart from memory addresses."""

import json
import reprlib
from typing import Any

import pytest

from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.program_events import untagged
from simharness.support.internal_names import without_internals
from tests.support.test_internal_names import traceback_through_our_code

HEAP = 0x7F10_0000_0000


def recorded(value: object) -> Any:
    log = EventLog(heaps=[HEAP])
    log.remember_search_path()
    log.add_own_event({"kind": "Paid", "value": value})
    return untagged(log.take())[0]["value"]


@pytest.mark.parametrize(
    "value",
    [
        *("eth:0xaaaaaaaa", "job-0x1a2b3c4d", "stored at 0x7e0011223340", "<Block at 0x10000000>"),
        *("tx...0xabcd1234", "<ab12...cd34>", "0x...abcd", json.__file__, {"$float": "1"}, {"$json": "1"}),
    ],
    ids=range(10),
)
def test_data_is_not_altered(value: object) -> None:
    assert recorded(value) == recorded(value) == value


@pytest.mark.parametrize(("form", "address"), [("tasks:{}", HEAP), ("lost <Order object at {}>", 0x5500_0000_0000)])
def test_masked_addresses_are_never_equal(form: str, address: int) -> None:
    first, second = recorded([form.format(hex(address + offset)) for offset in (0, 16)])
    assert first == form.format("0x...")
    for compare in (lambda: first == second, lambda: first != second, lambda: {first, second}):
        with pytest.raises(TypeError, match="address is masked"):
            compare()


def test_an_address_that_reprlib_has_cut_is_removed() -> None:
    assert recorded(reprlib.repr(json.JSONDecoder())) == "<json.decoder...>"


def test_keys_with_the_same_text_do_not_hide_each_other() -> None:
    with pytest.raises(TypeError, match="cannot compare"):
        _ = recorded({1: "a", "1": "b"}) == {"1": "b"}


@pytest.mark.parametrize("prefix", ["", "[rank0]: "], ids=["plain", "torch"])
@pytest.mark.parametrize("is_in_group", [False, True])
def test_a_printed_traceback_loses_our_frames(is_in_group: bool, prefix: str) -> None:
    text = traceback_through_our_code(is_in_group=is_in_group, prefix=prefix)
    log = EventLog()
    log.print("stderr", text.encode())
    assert "".join(f"{event['text']}\n" for event in log.take()) == without_internals(text)
