"""The list-append checker: each anomaly, its report, bad input, and agreement with a brute-force search."""

import json
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from simharness.checks import Operation, is_isolated
from simharness.simulator.checks.histories.anomalies import LEVELS, Anomaly
from simharness.simulator.checks.histories.dependencies import dependency_edges
from simharness.simulator.checks.histories.operations import read_operations
from simharness.simulator.checks.histories.transactions import Transactions
from simharness.support.run_context.checker_results import CheckerResults
from tests.simulator.checks.histories.generated_transactions import (
    ended_before,
    is_explained,
    played,
    small_history,
    transaction,
)

READ_COMMITTED, SNAPSHOT, SERIALIZABLE, STRICT = LEVELS


def parse(*lines: str) -> list[Operation]:
    """Return concurrent transactions. `x+1` appends 1, `x=1,2` reads [1, 2], and `@3-4` gives the start and the end."""
    history = []
    for client, line in enumerate(lines):
        operation = transaction(f"c{client}", [], [], 0, 9)
        for word in line.split():
            if word == "aborted":
                operation = replace(operation, result=None, is_refused=True)
            elif word == "unknown":
                operation = replace(operation, result=None, end=None)
            elif word[0] == "@":
                operation = replace(operation, start=int(word[1]), end=int(word[3]))
            elif word[1] == "+":
                operation.argument.append(("append", word[0], int(word[2:])))
                operation.result.append(None)
            else:
                operation.argument.append(("read", word[0], None))
                operation.result.append(tuple(json.loads(f"[{word[2:]}]")))
        history.append(operation)
    return history


ANOMALIES = [
    (Anomaly.UNKNOWN_ELEMENT, READ_COMMITTED, ["y+1", "x=1"]),
    (Anomaly.DUPLICATE_ELEMENT, READ_COMMITTED, ["x+1", "x=1,1"]),
    (Anomaly.INTERNAL, READ_COMMITTED, ["x+1 x="]),
    (Anomaly.INTERNAL, READ_COMMITTED, ["x=1 x+1"]),
    (Anomaly.INCOMPATIBLE_ORDERS, READ_COMMITTED, ["x+1", "x+2", "x=1,2", "x=2"]),
    (Anomaly.MISORDERED_APPENDS, READ_COMMITTED, ["x+1 x+2", "x=2,1"]),
    (Anomaly.MISORDERED_APPENDS, READ_COMMITTED, ["x+1 x+2", "x=2"]),
    (Anomaly.G0, READ_COMMITTED, ["x+1 y+1", "x+2 y+2", "x=1,2 y=2,1"]),
    (Anomaly.G0, READ_COMMITTED, ["x+1 x+3", "x+2", "x=1,2,3"]),
    (Anomaly.G0, READ_COMMITTED, ["x+1 x+3", "x+2", "x=1,2"]),
    (Anomaly.G1A, READ_COMMITTED, ["x+1 aborted", "x=1"]),
    (Anomaly.G1B, READ_COMMITTED, ["x+1 x+2", "x=1"]),
    (Anomaly.G1C, READ_COMMITTED, ["x+1 y=2", "y+2 x=1"]),
    (Anomaly.LOST_UPDATE, SNAPSHOT, ["x= x+1", "x= x+2", "x=1,2"]),
    (Anomaly.LOST_UPDATE, SNAPSHOT, ["x= x+1", "x= x+2", "x=2"]),
    (Anomaly.LOST_UPDATE, SNAPSHOT, ["x= x+1", "x= x+2"]),
    (Anomaly.NON_REPEATABLE_READ, SNAPSHOT, ["x= x+2 x=1,2", "x+1"]),
    (Anomaly.NON_REPEATABLE_READ, SNAPSHOT, ["x+1", "x= x=1"]),
    (Anomaly.G_SINGLE, SNAPSHOT, ["x+1 y+1", "x= y=1"]),
    (Anomaly.G_SINGLE, SNAPSHOT, ["x+1 y+1 unknown", "x= y=1"]),
    (Anomaly.G_NONADJACENT, SNAPSHOT, ["x+1", "y+1", "x=1 y=", "x= y=1"]),
    (Anomaly.G2_ITEM, SERIALIZABLE, ["x= y+1", "y= x+2", "x=2 y=1"]),
    (Anomaly.G2_ITEM, SERIALIZABLE, ["x= y= y+1", "x+2", "x=2 y="]),  # the read-only anomaly of Fekete et al.
    (Anomaly.REAL_TIME, STRICT, ["x+1 @0-1", "x= @2-3"]),
    (Anomaly.REAL_TIME, STRICT, ["x=1 @0-1", "x+1 @2-3 unknown"]),
]


@pytest.mark.parametrize(("anomaly", "weakest_level", "lines"), ANOMALIES)
def test_an_anomaly_fails_from_its_level_on(anomaly: Anomaly, weakest_level: str, lines: list[str]) -> None:
    history = parse(*lines)
    for level in LEVELS:
        judgement = is_isolated(history, level)
        is_allowed = LEVELS.index(level) < LEVELS.index(weakest_level)
        assert is_explained(history, level) == is_allowed
        assert judgement.outcome == ("Pass" if is_allowed else "Fail")
        assert is_allowed or judgement.note.startswith(anomaly.title)


def test_each_anomaly_has_a_history() -> None:
    assert {anomaly for anomaly, _, _ in ANOMALIES} == set(Anomaly)


@pytest.mark.parametrize(
    "lines",
    [
        ["x+1 @0-1", "x= @1-2"],  # different clients are concurrent at a tie
        ["x+1 @0-1 unknown", "x= @2-3", "x=1 @4-5"],
        ["x+1 unknown", "x+2 aborted", "x+3", "x=3"],
        ["x= x+1 x=1 x+2", "x=1,2"],
    ],
)
def test_a_correct_history_passes_every_level(lines: list[str]) -> None:
    assert all(is_isolated(parse(*lines), level) for level in LEVELS)


def test_one_client_keeps_its_order_at_a_tie() -> None:
    history = [replace(operation, client="a") for operation in parse("x+1 @0-1", "y= @1-1", "x= @1-2")]
    assert is_isolated(history, STRICT).note.startswith(Anomaly.REAL_TIME.title)


def test_none_is_an_empty_list() -> None:
    write, read = parse("x+1 @0-1", "x= @2-3")
    assert is_isolated([write, replace(read, result=[None])], STRICT).outcome == "Fail"


@pytest.mark.parametrize(
    "lines", [[], ["x+1"], ["x+1", "x= aborted"], ["x+1 unknown", "x="], ["x+1", "y="], ["x= @0-1", "x+1 @2-3"]]
)
def test_nothing_to_judge_is_vacuous(lines: list[str]) -> None:
    judgement = is_isolated(parse(*lines), SERIALIZABLE)
    assert judgement.is_vacuous
    assert judgement.next_step.lower().endswith("read each key at the end")


def test_snapshot_isolation_does_not_pass_if_no_order_of_unobserved_appends_fits() -> None:
    """Both orders of the appends to z make a G-single, but no read shows which."""
    history = parse("x= y+1 z+1", "y= x+2 z+2")
    judgement = is_isolated(history, SNAPSHOT)
    assert not is_explained(history, SNAPSHOT)
    assert judgement.outcome == "Inconclusive"
    assert not judgement.is_vacuous


def test_the_result_must_be_read() -> None:
    with CheckerResults().tracking() as results:
        is_isolated(parse("x+1", "x=1"), SERIALIZABLE)
    assert results.problem


def test_a_cycle_omits_the_writers_in_between() -> None:
    appends = [f"x+{element}" for element in range(1, 10)]
    history = parse(*appends, "x+10 y+11", "x= y=11", "x=1,2,3,4,5,6,7,8,9,10")
    assert str(is_isolated(history, SERIALIZABLE)).splitlines() == [
        "Fail: G-single (read skew), which the level 'serializable' forbids: these transactions form a cycle",
        "  c10: transaction(read(x) -> [], read(y) -> [11])  [0 to 9]",
        "    this transaction read x as [], without the 10 that the next one appended (read-write)",
        "  c9: transaction(append(x, 10), append(y, 11))  [0 to 9]",
        "    this transaction appended 11 to y, and the first one read that element (write-read)",
    ]


def test_a_cycle_lists_no_transaction_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    """The only cycle through the first transaction that snapshot isolation forbids visits the second transaction twice."""
    monkeypatch.setattr("simharness.simulator.checks.histories.cycles._MAX_CANDIDATES", 1)
    history = parse("e=1 t=", "t+1 d=1 e=", "e+1", "t=1 b=", "b+1", "b=1 d=", "d+1")
    judgement = is_isolated(history, SNAPSHOT)
    assert judgement.note.startswith(Anomaly.G_NONADJACENT.title)
    assert [operation.client for operation in judgement.operations] == ["c1", "c3", "c4", "c5", "c6"]


def test_a_transaction_from_events_is_readable() -> None:
    steps = [["read", "x", None], ["read", "y", None], ["append", "y", 3]]
    invoke = {"kind": "Operation", "type": "invoke", "call": "transaction", "member": "db", "argument": steps}
    reply = {"kind": "Operation", "type": "ok", "result": [list(range(20)), None, None]}
    [operation] = read_operations([("c1", invoke), ("c1", reply)])
    reads = "read(x) -> [0, 1, ..., 15, 16, 17, 18, 19], read(y) -> []"
    assert str(operation) == f"c1 at db: transaction({reads}, append(y, 3))"
    assert str(replace(operation, end=None)) == "c1 at db: transaction(read(x), read(y), append(y, 3)) -> unknown"
    assert str(replace(operation, is_refused=True)).endswith("append(y, 3)) -> refused")
    assert str(replace(operation, argument=5, result=(1, (2,)))) == "c1 at db: transaction(5) -> [1, [2]]"


@pytest.mark.parametrize(
    ("changes", "error", "message"),
    [
        ({"call": "read"}, ValueError, "history[1] has the call 'read'; use 'transaction'"),
        ({"argument": None}, TypeError, "use a list of steps"),
        ({"argument": [("r", "x", None)]}, TypeError, "history[1] has the step ('r', 'x', None)"),
        ({"argument": [("read", "x")]}, TypeError, "has the step"),
        ({"argument": [("append", "x", 1)]}, ValueError, "1 is appended to 'x' twice"),
        ({"result": []}, TypeError, "one entry for each step"),
        ({"result": ["1"]}, TypeError, "history[1] read '1' from 'x'; a read returns a list or None"),
    ],
)
def test_a_malformed_transaction_is_an_error(changes: dict, error: type[Exception], message: str) -> None:
    write, read = parse("x+1", "x=1")
    with pytest.raises(error, match=re.escape(message)):
        is_isolated([write, replace(read, **changes)], SERIALIZABLE)


def test_an_unknown_level_is_an_error() -> None:
    with pytest.raises(TypeError, match=r"must be one of 'read committed', .*, not 'repeatable read'"):
        is_isolated([], "repeatable read")


def test_the_number_of_edges_is_linear() -> None:
    """Each read misses each append, and starts after each append has ended."""
    history = parse(*[f"x+{element} @0-1" for element in range(200)], *["x= @2-3"] * 200)
    assert len(dependency_edges(Transactions(history))) < 5 * len(history)


def _check_cycle(judgement, history: list[Operation]) -> None:
    """Check each reason against its two transactions, and the name of the anomaly against the reasons."""
    operations = judgement.operations
    assert len(set(operations)) == len(operations) == len(judgement.reasons) > 1
    for source, target, reason in zip(operations, [*operations[1:], operations[0]], judgement.reasons, strict=True):
        if match := re.search(r"read (\d+) as .* without the (\d+)", reason):
            key, element = map(int, match.groups())
            assert ("append", key, element) in target.argument
            assert any(element not in elements for elements in _reads(source, key))
        elif match := re.search(r"appended (\d+) to (\d+), and", reason):
            element, key = map(int, match.groups())
            assert ("append", key, element) in source.argument
            assert any(element in elements for elements in _reads(target, key))
        elif match := re.search(r"appended (\d+) to (\d+) before .* appended (\d+)", reason):
            earlier, key, later = map(int, match.groups())
            assert ("append", key, earlier) in source.argument
            assert ("append", key, later) in target.argument
            order = max((elements for operation in history for elements in _reads(operation, key)), key=len)
            assert later not in order[: order.index(earlier)]
        else:
            assert source.end == target.start or ended_before(source, target, history)
    shape = "".join("R" if reason.endswith("(read-write)") else "-" for reason in judgement.reasons)
    if judgement.note.startswith(("G0", "G1c")):
        assert "R" not in shape
    if judgement.note.startswith(Anomaly.G_SINGLE.title):
        assert shape.count("R") == 1
    if judgement.note.startswith(("G-nonadjacent", "G2-item")):
        assert shape.count("R") > 1
        assert ("RR" in shape * 2) == judgement.note.startswith("G2-item")


def _reads(operation: Operation, key: int) -> list[tuple]:
    if not operation.is_ok:
        return []
    steps = zip(operation.argument, operation.result, strict=True)
    return [result for step, result in steps if step == ("read", key, None)]


@pytest.mark.slow
@pytest.mark.parametrize("has_final_read", [True, False])
@pytest.mark.parametrize("size", [100, pytest.param(10_000, marks=[pytest.mark.slow, pytest.mark.nightly])])
def test_the_checker_agrees_with_a_brute_force_search(size: int, has_final_read: bool) -> None:
    outcomes = Counter()
    for seed in range(size):
        history = small_history(seed, has_final_read=has_final_read)
        for level in LEVELS:
            judgement = is_isolated(history, level)
            outcomes[level, judgement.outcome] += 1
            if judgement.outcome == "Inconclusive" and not judgement.is_vacuous:
                assert level == SNAPSHOT, seed
            else:
                assert is_explained(history, level) == (judgement.outcome != "Fail"), (seed, level)
            if judgement.reasons:
                _check_cycle(judgement, history)
    assert all(outcomes[level, outcome] > size // 10 for level in LEVELS for outcome in ("Pass", "Fail"))


@pytest.mark.parametrize(
    ("store", "strongest_level"), [("serial", STRICT), ("snapshot", SNAPSHOT), ("forked", READ_COMMITTED)]
)
def test_a_store_passes_its_own_level_and_no_stronger_one(store: str, strongest_level: str) -> None:
    history = played(Random(1), store, length=300, clients=6, keys=8)  # noqa: S311  # test data
    for level in LEVELS:
        judgement = is_isolated(history, level)
        assert bool(judgement) == (LEVELS.index(level) <= LEVELS.index(strongest_level))
        if not judgement:
            _check_cycle(judgement, history)


@pytest.mark.slow
def test_networkx_is_imported_late_and_reports_ignore_the_hash_seed() -> None:
    code = """
import sys
from simharness.checks import is_isolated
assert "networkx" not in sys.modules
from tests.simulator.checks.histories.test_isolation import ANOMALIES, parse
for _, level, lines in ANOMALIES:
    print(is_isolated(parse(*lines), level))
"""
    root = Path(__file__).parents[4]
    outputs = {
        subprocess.check_output([sys.executable, "-c", code], cwd=root, env=os.environ | {"PYTHONHASHSEED": seed})
        for seed in ("1", "2")
    }
    assert len(outputs) == 1
