"""`total_queue` and `total_set`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

import simharness as sim

ITEMS = st.lists(st.integers(0, 3), max_size=5)


@given(ITEMS.filter(bool), ITEMS, ITEMS, st.booleans())
def test_a_queue_passes_if_each_item_comes_out_often_enough_and_not_too_often(acknowledged, dequeued, attempted, once):
    def is_right(item):
        sent = max(acknowledged.count(item), attempted.count(item))
        return acknowledged.count(item) <= dequeued.count(item) <= (sent if once or not sent else 99)

    judgement = sim.total_queue(acknowledged, dequeued, attempted=attempted, exactly_once=once)
    assert bool(judgement) == all(map(is_right, range(4)))


@given(ITEMS.filter(bool), ITEMS, ITEMS)
def test_a_set_passes_if_the_read_lies_between_the_acknowledged_and_the_attempted(acknowledged, read, attempted):
    judgement = sim.total_set(acknowledged, read, attempted=attempted)
    assert bool(judgement) == (set(acknowledged) <= set(read) <= {*acknowledged, *attempted})


@pytest.mark.parametrize("check", [sim.total_queue, sim.total_set])
def test_without_an_acknowledged_item_there_is_no_pass(check):
    assert check([], [1], attempted=[1]).outcome == "Inconclusive"
    assert check([], [1]).outcome == "Fail"


def test_a_failure_shows_types_and_stays_short():
    assert repr(sim.total_queue([1], [b"1"])) == "<Fail: lost: 1; unexpected: b'1'>"
    assert sim.total_set(range(20, 0, -1), []).note == "lost: 1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 10 more"


def test_the_values_of_a_mapping_are_not_ignored():
    written, read = {"a": "new"}, {"a": "stale"}
    with pytest.raises(TypeError, match="Pass its `items"):
        sim.total_set(written, read)
    assert sim.total_set(written.items(), iter(read.items())).outcome == "Fail"


def test_a_text_is_refused():
    with pytest.raises(TypeError, match="is a text"):
        sim.total_set(["1", "2"], "12")
