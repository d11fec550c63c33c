"""Each workload's judgement of small histories, in which the operations follow each other unless times are given."""

import pytest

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
    ("a committed append is lost", 2, ListAppend("serializable"), APPEND, op("transaction", READ, [None])),
]


@pytest.mark.parametrize("case", FAILING, ids=[case[0] for case in FAILING])
def test_a_violation_fails_with_its_proof(case):
    note, proof_size, workload, *operations = case
    judgement = judge(workload, *operations)
    assert (judgement.outcome, len(judgement.operations)) == ("Fail", proof_size), judgement
    assert note in judgement.note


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
