"""Histories are judged like a brute-force search over all orders judges them."""

from collections.abc import Sequence
from itertools import chain, combinations, permutations
from random import Random
from time import process_time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import simharness as sim
from simharness.checks.histories.consistency import linearizable, sequentially_consistent
from simharness.checks.histories.models import LOCK, QUEUE, REGISTER, Model
from simharness.checks.histories.operations import Operation, frozen
from tests.documents import block

CALLS = {
    REGISTER: [("read", None), ("write", 1), ("write", 2), ("cas", (1, 2))],
    QUEUE: [("enqueue", 1), ("enqueue", 2), ("dequeue", None)],
    LOCK: [("acquire", None), ("release", None)],
}
RESULTS = {"read": (None, 1, 2), "cas": (True, False), "dequeue": (None, 1, 2)}


@st.composite
def histories(draw, model, keys=(None,)):
    """Up to five operations of three clients, one after the other at each client, with any results."""
    operations, open_since = [], {}
    for position in range(draw(st.integers(1, 10))):
        client = draw(st.sampled_from("abc"))
        if client in open_since:
            call, argument, key, start = open_since.pop(client)
            end = position if draw(st.integers(0, 4)) else None
            result = draw(st.sampled_from(RESULTS.get(call, (None,)))) if end else None
            operations.append(Operation(client, call, key, argument, result, start, end))
        elif len(operations) + len(open_since) < 5:
            open_since[client] = (*draw(st.sampled_from(CALLS[model])), draw(st.sampled_from(keys)), position)
    rest = [
        Operation(client, call, key, argument, None, start, None)
        for client, (call, argument, key, start) in open_since.items()
    ]
    return operations + rest


def has_order(operations: Sequence[Operation], model: Model, *, by_client: bool) -> bool:
    """Try every order of every choice of the operations without an end."""
    ended = [one for one in operations if one.end is not None]
    open_ones = [one for one in operations if one.end is None]
    choices = chain.from_iterable(combinations(open_ones, size) for size in range(len(open_ones) + 1))
    return any(
        keeps_time(order, by_client=by_client) and is_possible(order, model)
        for chosen in choices
        for order in permutations([*ended, *chosen])
    )


def keeps_time(order: Sequence[Operation], *, by_client: bool) -> bool:
    return not any(
        later.end is not None and later.end < earlier.start and (not by_client or later.client == earlier.client)
        for earlier, later in combinations(order, 2)
    )


def is_possible(order: Sequence[Operation], model: Model) -> bool:
    states = {}
    for one in order:
        after = model.step(states.get(one.key, model.initial), one)
        if not after:
            return False
        (states[one.key],) = after
    return True


@pytest.mark.parametrize("model", [REGISTER, QUEUE, LOCK])
@settings(deadline=None, max_examples=80)
@given(data=st.data())
def test_judges_like_brute_force(data, model):
    history = data.draw(histories(model))
    for judge, by_client in ((linearizable, False), (sequentially_consistent, True)):
        judgement = judge(history, model)
        assert (judgement.outcome == "Pass") == has_order(history, model, by_client=by_client)
        assert judgement.outcome != "Inconclusive"
        assert (judgement.outcome == "Fail") == bool(judgement.operations)


@settings(deadline=None, max_examples=80)
@given(history=histories(REGISTER, keys=("k", "l")))
def test_judges_several_keys_like_brute_force(history):
    assert (linearizable(history, REGISTER).outcome == "Pass") == has_order(history, REGISTER, by_client=False)
    assert (sequentially_consistent(history, REGISTER).outcome == "Pass") == has_order(
        history, REGISTER, by_client=True
    )


def put(client, value, start, end, key="k"):
    return Operation(client, "put", key, value, None, start, end)


def get(client, value, start, end, key="k"):
    return Operation(client, "get", key, None, value, start, end)


@pytest.mark.parametrize(("written", "other"), [({}, []), ({"a": 1}, [["a", 1]]), ([{}], [[]]), ([], {})])
def test_an_object_is_no_array(written, other):
    for read, outcome in ((written, "Pass"), (other, "Fail")):
        assert (
            linearizable([put("a", frozen(written), 0, 1), get("b", frozen(read), 2, 3)], REGISTER).outcome == outcome
        )


def test_a_write_of_the_present_value_may_take_effect_later():
    """The write of `a` changes nothing at first. It explains the read only if it comes after both writes of `b`."""
    history = [put("b", 2, 1, 2), put("b", 1, 3, 4), get("b", 2, 5, 6), put("a", 2, 0, 7)]
    assert [judge(history, REGISTER).outcome for judge in (linearizable, sequentially_consistent)] == ["Pass", "Pass"]


@pytest.mark.slow
def test_histories_that_repeat_values_are_judged_like_brute_force():
    """Six operations on two values, all with an end. Few of the generated histories above have such races."""
    random = Random(1)  # noqa: S311
    for _ in range(3_000):
        clients = random.choices("abc", k=6)
        turns = random.sample(clients * 2, 12)
        history = []
        for client in "abc":
            times = [at for at, turn in enumerate(turns) if turn == client]
            for start, end in zip(times[::2], times[1::2], strict=True):
                history.append(random.choice((put, put, get))(client, random.choice((1, 2)), start, end))
        for judge, by_client in ((linearizable, False), (sequentially_consistent, True)):
            assert (judge(history, REGISTER).outcome == "Pass") == has_order(history, REGISTER, by_client=by_client)


def test_a_stale_read_is_shown_with_the_write_it_misses():
    early = [put("a", number, 10 * number, 10 * number + 1) for number in range(1, 30)]
    stale = [put("a", 50, 500, 510), get("b", 29, 520, 530)]
    late = [get("b", 50, 600 + number, 601 + number) for number in range(0, 60, 2)]
    judgement = linearizable([*early, *stale, *late], REGISTER)
    assert judgement.operations == tuple(stale)
    assert [str(one) for one in judgement.operations] == ["a: put(k, 50) -> None", "b: get(k) -> 29"]
    assert sequentially_consistent([*early, *stale, *late], REGISTER).outcome == "Pass"


def test_two_reads_that_go_back_in_time():
    history = [put("a", 1, 0, 1), put("a", 2, 2, None), get("b", 2, 3, 4), get("b", 1, 5, 6)]
    for judge in (linearizable, sequentially_consistent):
        assert judge(history, REGISTER).operations == tuple(history[2:]) or judge is sequentially_consistent


def test_the_documented_model_of_a_list():
    namespace = {}
    exec(block("docs/your_protocol.md", "test", "model").text, namespace)  # noqa: S102  # the page's own code
    appends = [Operation("a", "append", None, number, None, 10 * number, 10 * number + 1) for number in (1, 2)]
    for seen, expected in (((1, 2), "Pass"), ((2,), "Fail"), ((2, 1), "Fail")):
        read = Operation("b", "read", None, None, seen, 30, 31)
        assert linearizable([*appends, read], namespace["LIST"]).outcome == expected


def test_gives_up_honestly():
    history = [put("a", number, 0, 100) for number in range(20)] + [get("b", 99, 200, 201)]
    judgement = linearizable(history, REGISTER, max_steps=1_000)
    assert judgement.outcome == "Inconclusive"
    assert "1000 steps" in judgement.note


def test_many_writes_without_an_answer():
    """Sixteen open writes have 65,536 subsets. The search needs few of them to see that a value cannot return."""
    writes = [put(f"w{value}", value, value, None) for value in range(16)]
    reads = [get("r", value, start, start + 1) for value, start in ((0, 20), (1, 30), (0, 40))]
    judgement = linearizable(writes + reads, REGISTER, max_steps=1_000)
    assert judgement.outcome == "Fail"
    assert judgement.operations == tuple(reads)


def played(*, seed: int, clients: int, keys: int, length: int, lost_ppm: int = 50_000) -> list[Operation]:
    """Return the history of a correct store: each operation happens at an instant between its start and its end."""
    random, values, operations = Random(seed), {}, []  # noqa: S311  # test data
    next_start = dict.fromkeys(range(clients), 0)
    timeline = []
    for number in range(length):
        client = min(next_start, key=next_start.get)
        start = next_start[client] + random.randrange(1, 100)
        end = start + random.randrange(2, 200)
        next_start[client] = end
        timeline.append((random.randrange(start, end), number, client, start, end))
    for _, number, client, start, end in sorted(timeline):
        key, lost = f"k{random.randrange(keys)}", random.randrange(1_000_000) < lost_ppm
        shown_end = None if lost else 2 * end + 1
        if random.randrange(2):
            if not lost or random.randrange(2):
                values[key] = number
            operations.append(put(f"c{client}", number, 2 * start, shown_end, key))
        else:
            operations.append(get(f"c{client}", None if lost else values.get(key), 2 * start, shown_end, key))
    return sorted(operations, key=lambda one: one.start)


def with_stale_read(history: list[Operation]) -> list[Operation]:
    """Return the history with a read in its middle that gives the result of the first read."""
    reads = [place for place, one in enumerate(history) if one.call == "get" and one.end and one.result is not None]
    first, later = history[reads[0]], reads[len(reads) // 2]
    return [*history[:later], history[later]._replace(result=first.result, key=first.key), *history[later + 1 :]]


@pytest.mark.parametrize(("keys", "length", "lost_ppm"), [(20, 2_000, 50_000), (1, 400, 0)])
def test_long_histories(keys, length, lost_ppm):
    history = played(seed=1, clients=10, keys=keys, length=length, lost_ppm=lost_ppm)
    started = process_time()
    assert linearizable(history, REGISTER).outcome == "Pass"
    judgement = linearizable(with_stale_read(history), REGISTER)
    assert judgement.outcome == "Fail"
    assert len(judgement.operations) <= 10
    assert process_time() - started < 10  # twice what one judgement may take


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
