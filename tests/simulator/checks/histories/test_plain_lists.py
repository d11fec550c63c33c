"""A user's own list of operations: the page docs/how-to/check_a_history.md, histories that test nothing, and mistakes."""

import pytest

import simharness as sim
from tests.documents import block
from tests.simulator.checks.histories.generated import append, get, put


def documented(name):
    names = {}
    exec(block("docs/how-to/check_a_history.md", "test", name).text, names)  # noqa: S102  # the page's own code
    return names


def operation(call, start, **fields):
    return sim.checks.Operation(client="a", call=call, start=start, end=start + 1, **fields)


def test_a_plain_assert_shows_the_operations():
    with pytest.raises(AssertionError, match=r"<Fail: .*; a: put\(k, 1\) -> None \[0 to 1\]; b: get\(k\) -> None"):
        assert sim.checks.is_linearizable([put("a", 1, 0, 1), get("b", None, 2, 3)])


def test_the_documented_recording():
    """A write takes effect although its client gets an error."""
    perform, store, history = documented("recording")["perform"], {}, []

    def write_and_time_out(key, value):
        store[key] = value
        raise TimeoutError

    perform(history, 1, "write", write_and_time_out, "x", {"items": [1]})
    perform(history, 1, "read", store.get, "x")
    assert sim.checks.is_linearizable(history)
    store.clear()
    perform(history, 1, "read", store.get, "x")
    assert sim.checks.is_linearizable(history).outcome == "Fail"


@pytest.mark.parametrize(("total", "outcome"), [(3, "Pass"), (2, "Fail")])
def test_the_documented_model(total, outcome):
    history = [operation("add", 0, argument=1), operation("add", 2, argument=2), operation("read", 4, result=total)]
    assert sim.checks.is_linearizable(history, documented("model")["COUNTER"]).outcome == outcome


@pytest.mark.parametrize(
    ("expected", "result", "outcome"), [(1, True, "Pass"), (1, False, "Fail"), (5, False, "Pass"), (5, True, "Fail")]
)
def test_compare_and_set(expected, result, outcome):
    create = operation("cas", 0, argument=[None, 1], result=True)
    history = [create, operation("cas", 2, argument=[expected, 2], result=result)]
    assert sim.checks.is_linearizable(history).outcome == outcome


@pytest.mark.parametrize("judge", [sim.checks.is_linearizable, sim.checks.is_sequentially_consistent])
@pytest.mark.parametrize(
    "history",
    [
        [],
        [put("a", 1, 0, None)],
        [put("a", 1, 0, 1), get("b", None, 2, None)],
        [operation("put", 0, argument=1, result="OK")],
    ],
)
def test_a_history_without_an_answered_read_is_not_true(judge, history):
    judgement = judge(history)
    assert (bool(judgement), judgement.outcome) == (False, "Inconclusive")


@pytest.mark.parametrize(("seen", "outcome"), [({2, 1}, "Pass"), (frozenset({1, 2}), "Pass"), ({1}, "Fail")])
def test_sets_are_values(seen, outcome):
    assert sim.checks.is_linearizable([put("a", [{1, 2}], 0, 1), get("b", [seen], 2, 3)]).outcome == outcome


def test_models_whose_calls_are_no_plain_reads():
    """A lock has no results. The other model raises an error for a result of another type."""
    assert sim.checks.is_linearizable([operation("acquire", 0), operation("release", 2)], "lock")
    rising = sim.checks.Model(0, lambda last, one: [one.result] if one.result > last else [])
    assert sim.checks.is_linearizable([operation("next", 0, result=1)], rising)


def test_the_check_of_a_run_takes_the_limit_of_steps():
    events = [
        {"type": "invoke", "id": 1, "call": "put", "argument": 1},
        {"type": "invoke", "id": 2, "call": "get"},
        {"type": "ok", "id": 2, "result": 1},
    ]
    lines = [sim.Event(at, at, "x", "Operation", {"kind": "Operation"} | event) for at, event in enumerate(events)]
    assert [sim.linearizable(sim.Trace(None, lines), max_steps=steps).checked for steps in (1, 10)] == [0, 1]


@pytest.mark.parametrize(
    ("history", "model", "message"),
    [
        ([{"call": "get"}], "register", r"history\[0\] is .* write sim.checks.Operation"),
        ([get("a", 1, 0, 1), get("a", 1, 3, 2)], "register", r"history\[1\] starts at 3 and ends at 2"),
        ([get("a", 1, 0, float("nan"))], "register", "monotonic clock"),
        ([get("a", bytearray(b"x"), 0, 1)], "register", r"history\[0\] has a value .*'bytearray'"),
        ([get(("a", []), 1, 0, 1)], "register", r"history\[0\] has a value .*'list'"),
        ([get("a", {1: 1, "a": 2}, 0, 1)], "register", "must be sortable"),
        ([], sim.checks.Model((set(),), lambda state, _: [state]), "the initial state gives .* frozensets"),
        ([get("a", 1, 0, 1)], sim.checks.Model(0, lambda *_: [{1}]), r"a: get\(k\) -> 1 gives .* frozensets"),
        ([get("a", 1, 0, 1)], sim.checks.Model(0, lambda *_: None), "gives None; a step returns a list"),
        ([], "regsiter", "choose from register, string"),
        ([append("a", 1, 0, 1)], "register", "does not know the call 'append'"),
        ([append("a", 1, 0, 1)], "string", "cannot append"),
        ([operation("cas", 0, argument=1, result=True)], "register", r"must be \[expected, new\]"),
        ([operation("cas", 0, argument=[None, 1], result="False")], "register", "must be True or False, not 'False'"),
        ([operation("cas", 0, argument=[None, 1], result=1)], "register", r"Operation\(result\) of `a: cas.*not 1"),
        ([operation("cas", 0, argument=[None, 1])], "register", "must be True or False, not None"),
    ],
)
def test_a_mistake_is_named(history, model, message):
    with pytest.raises((TypeError, ValueError), match=message):
        sim.checks.is_linearizable(history, model)


def test_a_slow_read_does_not_lengthen_the_proof() -> None:
    """A paused leader answers one old read, and then a stale one. Thirty writes have happened meanwhile."""
    history = [sim.checks.Operation(client="a", call="write", argument=0, start=0, end=1)]
    history.append(sim.checks.Operation(client="b", call="read", result=0, start=2, end=100))
    history += [
        sim.checks.Operation(client="a", call="write", argument=n, start=3 * n, end=3 * n + 1) for n in range(1, 31)
    ]
    history.append(sim.checks.Operation(client="b", call="read", result=0, start=101, end=102))
    assert list(sim.checks.is_linearizable(history).operations) == history[-2:]
