"""Histories are judged like a brute-force search over all orders judges them."""

from collections.abc import Sequence
from itertools import chain, combinations, permutations
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.checks import Model, Operation, is_linearizable, is_sequentially_consistent
from simharness.simulator.checks.histories.models import LIST, LOCK, QUEUE, REGISTER, STRING
from tests.simulator.checks.histories.generated import (
    append,
    appended,
    get,
    played,
    put,
    with_stale_read,
    with_stale_reads,
)

CALLS = {
    REGISTER: [("read", None), ("write", 1), ("write", 2), ("cas", (1, 2))],
    QUEUE: [("enqueue", 1), ("enqueue", 2), ("dequeue", None)],
    STRING: [("get", None), ("put", "a"), ("append", "a"), ("append", "b")],
    LOCK: [("acquire", None), ("release", None)],
}
RESULTS = {"read": (None, 1, 2), "get": ("", "a", "ab", "ba"), "cas": (True, False), "dequeue": (None, 1, 2)}


@st.composite
def histories(draw, model, keys=(None,)):
    """Up to five operations of three clients, one after the other at each client, with any results. Times may be equal."""
    operations, open_at, now = [], {}, 0
    for _ in range(draw(st.integers(1, 10))):
        client, now = draw(st.sampled_from("abc")), now + draw(st.integers(0, 1))
        if client in open_at:
            index = open_at.pop(client)
            if draw(st.integers(0, 4)):
                result = draw(st.sampled_from(RESULTS.get(operations[index].call, (None,))))
                operations[index] = replace(operations[index], result=result, end=now)
        elif len(operations) < 5:
            (call, argument), key = draw(st.sampled_from(CALLS[model])), draw(st.sampled_from(keys))
            open_at[client] = len(operations)
            operations.append(Operation(client=client, call=call, key=key, argument=argument, start=now, end=None))
    return operations


def assert_like_brute_force(history: Sequence[Operation], model: Model) -> None:
    for judge, by_client in ((is_linearizable, False), (is_sequentially_consistent, True)):
        judgement = judge(history, model)
        if not has_order(history, model, by_client=by_client):
            assert (judgement.outcome, bool(judgement.operations)) == ("Fail", True), history
        elif model is not LOCK:
            is_tested = any(one.call in RESULTS and one.end is not None for one in history)
            assert judgement.outcome == ("Pass" if is_tested else "Inconclusive"), history
        else:
            assert judgement or "nothing was tested" in judgement.note


def has_order(operations: Sequence[Operation], model: Model, *, by_client: bool) -> bool:
    """Try every order of every choice of the operations without an end."""
    ended = [item for item in enumerate(operations) if item[1].end is not None]
    open_ones = [item for item in enumerate(operations) if item[1].end is None]
    choices = chain.from_iterable(combinations(open_ones, size) for size in range(len(open_ones) + 1))
    return any(
        keeps_time(order, by_client=by_client) and is_possible([one for _, one in order], model)
        for chosen in choices
        for order in permutations([*ended, *chosen])
    )


def keeps_time(order: Sequence[tuple[int, Operation]], *, by_client: bool) -> bool:
    """The history lists the operations of each client in their order."""
    return not any(
        later.end is not None
        and (later_index < index if later.client == earlier.client else not by_client and later.end < earlier.start)
        for (index, earlier), (later_index, later) in combinations(order, 2)
    )


def is_possible(order: Sequence[Operation], model: Model) -> bool:
    states = {}
    for one in order:
        after = model.step(states.get(one.key, model.initial), one)
        if not after:
            return False
        (states[one.key],) = after
    return True


@pytest.mark.slow
@pytest.mark.parametrize("model", [REGISTER, QUEUE, LOCK, STRING])
@settings(deadline=None, max_examples=80)
@given(data=st.data())
def test_judges_like_brute_force(data, model):
    assert_like_brute_force(data.draw(histories(model)), model)


@settings(deadline=None, max_examples=80)
@given(history=histories(REGISTER, keys=("k", "l")))
def test_judges_several_keys_like_brute_force(history):
    assert_like_brute_force(history, REGISTER)


@pytest.mark.parametrize(("written", "other"), [({}, []), ({"a": 1}, [["a", 1]]), ([{}], [[]]), ([], {})])
def test_an_object_is_no_array(written, other):
    for read, outcome in ((written, "Pass"), (other, "Fail")):
        assert is_linearizable([put("a", written, 0, 1), get("b", read, 2, 3)], REGISTER).outcome == outcome


def test_a_write_of_the_present_value_may_take_effect_later():
    """The write of `a` changes nothing at first. It explains the read only if it comes after both writes of `b`."""
    history = [put("b", 2, 1, 2), put("b", 1, 3, 4), get("b", 2, 5, 6), put("a", 2, 0, 7)]
    assert [judge(history, REGISTER).outcome for judge in (is_linearizable, is_sequentially_consistent)] == [
        "Pass",
        "Pass",
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("model", "count"), [(REGISTER, 2_000), (LIST, 1_000)])
def test_histories_that_repeat_values_are_judged_like_brute_force(model, count):
    """Six operations on two values, all with an end. Few of the generated histories above have such races."""
    random = Random(1)  # noqa: S311
    calls = [(call, value) for call in (put, put, get) for value in (1, 2)]
    if model is LIST:
        calls = [(append, 1), (append, 1), (append, 2), (put, ()), (put, (2,)), (get, (1,)), (get, (2, 1))]
    for _ in range(count):
        clients = random.choices("abc", k=6)
        turns, events_per_tick = random.sample(clients * 2, 12), random.choice((1, 1, 3))
        history = []
        for client in "abc":
            times = [at // events_per_tick for at, turn in enumerate(turns) if turn == client]
            for start, end in zip(times[::2], times[1::2], strict=True):
                call, value = random.choice(calls)
                history.append(call(client, value, start, end))
        assert_like_brute_force(history, model)


def test_equal_times_order_only_the_operations_of_one_client():
    """A coarse clock must not hide that a client misses its own write."""
    for start, end in ((0, 1), (1, 1)):
        assert is_linearizable([put("a", 1, start, 1), get("b", None, 1, end)])
        assert is_linearizable([put("a", 1, start, 1), get("a", None, 1, end)]).outcome == "Fail"


def test_a_stale_read_is_shown_with_the_write_it_misses():
    early = [put("a", number, 10 * number, 10 * number + 1) for number in range(1, 30)]
    stale = [put("a", 50, 500, 510), get("b", 29, 520, 530)]
    late = [get("b", 50, 600 + number, 601 + number) for number in range(0, 60, 2)]
    judgement = is_linearizable([*early, *stale, *late], REGISTER)
    assert judgement.operations == tuple(stale)
    assert [str(one) for one in judgement.operations] == ["a: put(k, 50) -> None", "b: get(k) -> 29"]
    assert is_sequentially_consistent([*early, *stale, *late], REGISTER).outcome == "Pass"


def test_two_reads_that_go_back_in_time():
    history = [put("a", 1, 0, 1), put("a", 2, 2, None), get("b", 2, 3, 4), get("b", 1, 5, 6)]
    assert is_linearizable(history, REGISTER).operations == tuple(history[2:])


def test_gives_up_honestly():
    history = [put("a", number, 0, 100) for number in range(20)] + [get("b", 99, 200, 201)]
    judgement = is_linearizable(history, REGISTER, max_steps=1_000)
    assert judgement.outcome == "Inconclusive"
    assert "1000 steps" in judgement.note
    assert not judgement


def test_a_hard_key_does_not_delay_one_that_fails():
    """The first key alone would use up all steps."""
    steps = []

    def counted(value, operation):
        steps.append(operation)
        return REGISTER.step(value, operation)

    hard = [put(number, number, 0, 100) for number in range(20)] + [get("b", 99, 200, 201)]
    stale = (put("a", 1, 300, 301, "l"), get("b", None, 302, 303, "l"))
    assert is_linearizable([*hard, *stale], Model(None, counted)).operations == stale
    assert len(steps) < 10_000


def test_concurrent_appends_need_few_steps():
    """The read sees the last of their 479 million orders."""
    appends = [append(number, number, 0, 10 + number) for number in range(12)]
    assert is_linearizable([*appends, get("r", list(range(11, -1, -1)), 30, 31)], "list")


def test_fifty_clients_that_append():
    history = appended(seed=0, rounds=1)
    assert is_linearizable(history, "string")
    assert is_linearizable(with_stale_reads(history), "string").outcome == "Fail"


def test_many_writes_without_an_answer():
    """Sixteen open writes have 65,536 subsets. The search needs few of them to see that a value cannot return."""
    writes = [put(f"w{value}", value, value, None) for value in range(16)]
    reads = [get("r", value, start, start + 1) for value, start in ((0, 20), (1, 30), (0, 40))]
    judgement = is_linearizable(writes + reads, REGISTER, max_steps=1_000)
    assert judgement.outcome == "Fail"
    assert judgement.operations == tuple(reads)


@pytest.mark.parametrize(("keys", "length", "lost_ppm"), [(20, 2_000, 50_000), (1, 400, 0)])
def test_long_histories(keys, length, lost_ppm):
    history = played(seed=1, clients=10, keys=keys, length=length, lost_ppm=lost_ppm)
    assert is_linearizable(history, REGISTER).outcome == "Pass"
    judgement = is_linearizable(with_stale_read(history), REGISTER)
    assert judgement.outcome == "Fail"
    assert len(judgement.operations) <= 10


def test_evidence_begins_with_the_last_answer_and_its_call():
    """A terminal shows only three lines of it. An id may be any JSON value."""
    events = [
        {"type": "invoke", "id": [1], "call": "put", "argument": 1},
        {"type": "ok", "id": [1]},
        {"type": "invoke", "id": [2], "call": "get"},
        {"type": "invoke", "id": [3], "call": "put", "argument": 2},
        {"type": "ok", "id": [2], "result": None},
    ]
    lines = [sim.Event(at, at, "x", "Operation", {"kind": "Operation"} | event) for at, event in enumerate(events)]
    assert [line.number for line in sim.linearizable(sim.Trace(None, lines)).violations][:2] == [4, 2]
