"""Each workload's judgement of small histories, in which the operations follow each other unless times are given."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

import simharness as sim
from simharness.workloads import ListAppend, Lock, Queue, Register, Set, Watch

SECOND = sim.NS_PER_S
UNKNOWN = {"end": None}
REFUSED = {"is_refused": True}


def op(call, argument=None, result=None, client="a", **fields):
    return {"call": call, "argument": argument, "result": result, "client": client, **fields}


def judge(workload, *operations):
    history = [
        sim.checks.Operation(**{"member": "db", "start": 2 * index * SECOND, "end": (2 * index + 1) * SECOND} | fields)
        for index, fields in enumerate(operations)
    ]
    return workload.judge(history)


def enqueue(value, **fields):
    return op("enqueue", value, **fields)


def dequeue(result=None, **fields):
    return op("dequeue", None, result, **fields)


def acquire(token, client, **fields):
    return op("acquire", None, token, client, **fields)


def release(client, **fields):
    return op("release", None, None, client, **fields)


def publish(value, **fields):
    return op("publish", value, **fields)


def watch(client, *values):
    return op("watch", None, list(enumerate(values)), client)


def resumed(client, after, *events):
    return op("watch", after, list(events), client)


COMPACTED = Watch(compaction=True)
THREE_CHANGES = (publish(1), op("delete", 1), publish(2))
APPEND = op("transaction", [("append", "x", 1)], [None])
READ = [("read", "x", None)]
CONCURRENT = {"start": 0, "end": SECOND}

PASSING = {
    "an unknown write may happen": (Register(), op("write", 1, **UNKNOWN), op("read", None, 1)),
    "an unknown add may be missing": (Set(), op("add", 1), op("add", 2, **UNKNOWN), op("read_all", None, [1])),
    "a member may lag at first": (Set(), op("add", 1), op("read_all", None, []), op("read_all", None, [1])),
    "at least once": (Queue(), enqueue(1), dequeue(1), dequeue(1)),
    "in any order": (Queue(), enqueue(1), enqueue(2), dequeue(2), dequeue(1)),
    "a lost ack leads to a redelivery": (
        *(Queue(exactly_once=True), enqueue(1)),
        *(dequeue(1), op("ack", 1, **UNKNOWN), dequeue(1), op("ack", 1)),
    ),
    "a lost reply delays an item": (
        *(Queue(in_order=True), enqueue(1), enqueue(2)),
        *(dequeue(**UNKNOWN), dequeue(2), dequeue(1)),
    ),
    "concurrent items have no order": (
        Queue(in_order=True),
        enqueue(1),
        enqueue(2, **CONCURRENT),
        dequeue(2),
        dequeue(1),
    ),
    "the token 0, and a refusal": (
        Lock(),
        acquire(0, "a"),
        acquire(False, "b"),
        release("a"),
        acquire(1, "b"),
        release("b"),
    ),
    "a lease expires": (Lock(2), acquire(True, "a"), acquire(True, "b"), release("b"), release("a")),
    "a late reply has an old token": (
        *(Lock(3), acquire(1, "a", end=5 * SECOND), acquire(2, "b")),
        *(release("b"), release("a")),
    ),
    "an unknown write may be unseen": (Watch(), publish(1), publish(2, **UNKNOWN), watch("a", 1, 2), watch("b", 1)),
    "a deleted key": (Register(), op("write", 1), op("delete"), op("read", None, None)),
    "an unknown deletion may happen": (Set(), op("add", 1), op("delete", 1, **UNKNOWN), op("read_all", None, [])),
    "or not": (Set(), op("add", 1), op("delete", 1, **UNKNOWN), op("read_all", None, [1])),
    "a deletion is an event": (Watch(), *THREE_CHANGES, watch("a", 1, -1, 2)),
    "a gap hides what no subscriber has seen": (COMPACTED, *THREE_CHANGES, resumed("a", None, (2, None), (3, 2))),
    "or what another has": (
        *(COMPACTED, *THREE_CHANGES),
        *(resumed("a", None, (1, 1), (2, -1), (3, 2)), resumed("b", None, (1, 1), (2, None), (3, 2))),
    ),
    "a stale read before the end": (
        *(ListAppend("serializable"), APPEND),
        *(op("transaction", READ, [None]), op("transaction", READ, [[1]])),
    ),
}


@pytest.mark.parametrize("name", PASSING)
def test_a_legal_history_passes(name):
    assert judge(*PASSING[name]).outcome == "Pass"


FAILING = [
    ("not linearizable", 1, Register(), op("write", 1, **REFUSED), op("read", None, 1)),
    ("is lost at db (lost: 1)", 2, Set(), op("add", 1), op("read_all", None, [1]), op("read_all", None, [], "b")),
    ("was not added", 2, Set(), op("add", 1, **REFUSED), op("read_all", None, [1])),
    ("never delivered (lost: 1)", 2, Queue(), enqueue(1), dequeue()),
    ("The client has no `ack`", 3, Queue(), enqueue(1), dequeue(**UNKNOWN), dequeue()),
    ("its `ack` was refused", 3, Queue(), enqueue(1), dequeue(1), op("ack", 1, **REFUSED), dequeue()),
    (
        *("delivered again after its `ack`", 2, Queue(exactly_once=True), enqueue(1)),
        *(dequeue(1), op("ack", 1), dequeue(1), op("ack", 1, **REFUSED)),
    ),
    (
        *("y lacks 2", 2, ListAppend("read committed")),
        op("transaction", [("append", "x", 1), ("append", "y", 2)], **UNKNOWN),
        op("transaction", [*READ, ("read", "y", None)], [[1], None]),
    ),
    ("was not enqueued", 1, Queue(), enqueue(1), dequeue(1), dequeue(7)),
    ("1 is consumed twice", 3, Queue(exactly_once=True), enqueue(1), dequeue(1), dequeue(1)),
    ("1 is consumed twice", 3, Queue(exactly_once=True), enqueue(1), *[dequeue(1)] * 2, *[op("ack", 1)] * 2),
    ("2 is delivered before item 1", 4, Queue(in_order=True), enqueue(1), enqueue(2), dequeue(2), dequeue(1)),
    (
        *("3 is delivered before item 2", 4, Queue(in_order=True), enqueue(1), enqueue(2), enqueue(3)),
        *(dequeue(**UNKNOWN), dequeue(3), dequeue(1), dequeue(2)),
    ),
    ("b gets the lock while a holds it", 3, Lock(), acquire(True, "a"), acquire(True, "b"), release("a"), release("b")),
    ("b gets the lock while a holds it", 3, Lock(4), acquire(1, "a"), acquire(2, "b"), release("a"), release("b")),
    ("2 is followed by 1", 2, Lock(), acquire(2, "a"), release("a"), acquire(1, "b", start=0), release("b")),
    ("1 is followed by 1", 2, Lock(), acquire(1, "a"), release("a"), acquire(1, "b"), release("b")),
    ("a sees 1 twice", 3, Watch(), publish(1), watch("a", 1), watch("a", 1)),
    ("a sees 1, which was not published", 2, Watch(), publish(1, **REFUSED), watch("a", 1)),
    ("a sees 2 before 1", 3, Watch(), publish(1), publish(2), watch("a", 2, 1)),
    ("a never sees the acknowledged write 1", 2, Watch(), publish(1), publish(2), watch("a", 2)),
    ("the subscribers disagree", 4, Watch(), publish(1), publish(2, **CONCURRENT), watch("a", 1, 2), watch("b", 2, 1)),
    ("the subscribers disagree", 4, Watch(), publish(1, **UNKNOWN), publish(2), watch("a", 1, 2), watch("b", 2)),
    ("not linearizable", 2, Register(), op("write", 1), op("delete"), op("read", None, 1)),
    ("a deleted element is still at db", 2, Set(), op("add", 1), op("delete", 1), op("read_all", None, [1])),
    ("is lost at db", 2, Set(), op("add", 1), op("delete", 1, **REFUSED), op("read_all", None, [])),
    ("a never sees the acknowledged deletion of 1", 2, Watch(), *THREE_CHANGES, watch("a", 1, 2)),
    ("sees the deletion of 1, which was not requested", 1, Watch(), publish(1), watch("a", 1, -1)),
    ("never sees the acknowledged write 1", 2, COMPACTED, resumed("a", None, (5, None)), publish(1), resumed("a", 5)),
    (
        *("never sees the acknowledged write 2", 2, COMPACTED, *THREE_CHANGES, publish(3)),
        resumed("a", None, (1, None), (2, -1), (4, 3)),
    ),
    (
        *("the event from 2 on is the deletion of 1 for a, but 2 for b", 4, COMPACTED, *THREE_CHANGES),
        *(resumed("a", None, (1, 1), (2, -1), (3, 2)), resumed("b", None, (1, None), (3, 2))),
    ),
    (
        *("b never sees the acknowledged write 1", 2, COMPACTED, resumed("b", None, (99, None)), publish(1)),
        *(resumed("a", None, (1, 1)), resumed("b", 99)),
    ),
    ("a committed append is lost", 2, ListAppend("serializable"), APPEND, op("transaction", READ, [None])),
]


@pytest.mark.parametrize("case", FAILING, ids=[case[0] for case in FAILING])
def test_a_violation_fails_with_its_proof(case):
    note, proof_size, workload, *operations = case
    judgement = judge(workload, *operations)
    assert (judgement.outcome, len(judgement.operations)) == ("Fail", proof_size), judgement
    assert note in judgement.note


@given(st.lists(st.sampled_from(["publish", "delete", "compact", "a", "b"]), max_size=25), st.data())
def test_a_compacting_log_passes_unless_it_drops_an_event_after_its_gaps(actions, data):
    operations = []
    log = []
    live = []
    compacted = 0
    after = {"a": None, "b": None}
    for action in [*actions, "a", "b"]:
        if action == "compact":
            compacted = max(0, len(log) - 1)
        elif action in after:
            gap = [(compacted, None)] if (after[action] or 0) < compacted else []
            events = [*gap, *[*enumerate(log, 1)][max(compacted, after[action] or 0) :]]
            operations.append(resumed(action, after[action], *events))
            after[action] = events[-1][0] if events else after[action]
        elif action == "delete" and live:
            operations.append(op("delete", live[-1]))
            log.append(-live.pop())
        else:
            live.append(len(log) + 1)
            operations.append(publish(live[-1]))
            log.append(live[-1])
    assert judge(COMPACTED, *operations).outcome == "Pass"

    events_of = {
        name: [event for each in operations if each["client"] == name for event in each["result"] or ()]
        for name in after
    }
    if common := [event for event in events_of["a"] if event[1] is not None and event in events_of["b"]]:
        dropped = data.draw(st.sampled_from(common))
        for each in operations:
            if each["client"] == "b" and dropped in each["result"]:
                each["result"].remove(dropped)
        assert judge(COMPACTED, *operations).outcome == "Fail"


def test_gaps_alone_are_inconclusive():
    assert judge(COMPACTED, publish(1), resumed("a", None, (1, None))).is_vacuous
    assert judge(COMPACTED, *THREE_CHANGES, resumed("a", None, (1, 1), (3, None))).is_vacuous
    assert not judge(COMPACTED, *THREE_CHANGES, resumed("a", None, (2, None), (3, 2))).is_vacuous


def test_a_transaction_is_a_write_if_it_appends():
    operations = [
        sim.checks.Operation(start=0, end=1, **fields) for fields in (APPEND, op("transaction", READ, [None]))
    ]
    assert [ListAppend("serializable").is_write(operation) for operation in operations] == [True, False]


def test_a_lock_whose_grants_all_come_too_late_is_inconclusive():
    assert judge(Lock(0.5), acquire(True, "a"), acquire(False, "b"), release("a")).outcome == "Inconclusive"


def test_a_lock_needs_a_second_client():
    assert judge(Lock(), acquire(True, "a"), release("a")).outcome == "Inconclusive"
    assert judge(Lock(), acquire(True, "a"), acquire(False, "b"), release("a")).outcome == "Pass"


@pytest.mark.parametrize(
    "create", [lambda: Register("xy"), lambda: Register([]), lambda: Lock(0), lambda: ListAppend("repeatable read")]
)
def test_a_wrong_option_is_refused(create):
    with pytest.raises(sim.errors.InputError):
        create()
