"""The queue workload. A *delivery* is a `dequeue` that has returned an item."""

import random
from collections.abc import Sequence

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import (
    Workload,
    possible_arguments,
    successful,
    violation,
    with_argument,
)
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.checks.histories.totals import total_queue


class Queue(Workload):
    """Each acknowledged item is delivered, and no other item than those that were enqueued.

    The client class has these methods:

    - `enqueue(value)` adds an integer.
    - `dequeue()` returns the next integer, or None if none is available soon.
    - `ack(value)` is optional. It confirms the item that this client has just dequeued. An item that is not confirmed
      must be delivered again. Without `ack`, the item of a `dequeue` whose reply is lost counts as lost, as for a real consumer.

    Source: Jepsen's `total-queue` checker.

    Args:
        exactly_once: Also fail if an item is consumed twice. With `ack`, only a confirmed item counts as consumed.
        in_order: Also fail if an item is first delivered before one whose `enqueue` had returned earlier than its own began.

    Example:
        >>> workload = sim.workloads.Queue(exactly_once=True)
    """

    calls = (
        Call("enqueue", ("value",)),
        Call("dequeue", returns=int | None),
        Call("ack", ("value",), is_optional=True),
    )
    allows_compaction = True

    def __init__(self, *, exactly_once: bool = False, in_order: bool = False) -> None:
        self._exactly_once = exactly_once
        self._in_order = in_order

    def step(self, client: RecordingClient) -> None:
        """Enqueue twice as often as dequeue, so that the faults hit a queue with items."""
        if random.randrange(3):
            client.enqueue(client.unique_value())
        else:
            _consume(client)

    def is_write(self, operation: Operation) -> bool:
        """Cover `enqueue`."""
        return operation.call == "enqueue"

    def finish(self, client: RecordingClient) -> bool:
        """Drain the queue, and return whether each acknowledged item was consumed."""
        for _ in range(len(possible_arguments(client.history, "enqueue")) + 1):  # a broken queue may never be empty
            if _consume(client) is None:
                break
        return not _unconsumed(client.history)

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Compare the deliveries with the enqueued items."""
        acknowledged = [enqueue.argument for enqueue in successful(history, "enqueue")]
        attempted = possible_arguments(history, "enqueue")
        deliveries = _deliveries(history)
        delivered = [delivery.result for delivery in deliveries]
        judgement = total_queue(acknowledged, delivered, attempted=attempted)
        if judgement.outcome == "Fail":
            for delivery in deliveries:
                if delivery.result not in attempted:
                    note = f"the queue delivers an item that was not enqueued ({judgement.note})"
                    return violation(note, *with_argument(history, "enqueue", delivery.result), delivery)
            first_lost = next(value for value in acknowledged if value not in delivered)
            return _loss(history, first_lost, judgement.note)
        for value in _unconsumed(history):
            note = f"item {value} is not delivered again, although its `ack` was refused"
            proof = [*with_argument(history, "enqueue", value), *with_argument(history, "ack", value)]
            return violation(note, *proof, successful(history, "dequeue")[-1])
        if self._exactly_once and (duplicate := _duplicate(history)) is not None:
            return duplicate
        if self._in_order and (reordering := _reordering(history)) is not None:
            return reordering
        return judgement


def _consume(client: RecordingClient) -> int | None:
    value: int | None = client.dequeue()
    if value is not None and hasattr(client, "ack"):
        client.ack(value)
    return value


def _deliveries(history: Sequence[Operation]) -> list[Operation]:
    return [dequeue for dequeue in successful(history, "dequeue") if dequeue.result is not None]


def _has_acks(history: Sequence[Operation]) -> bool:
    return any(operation.call == "ack" for operation in history)


def _unconsumed(history: Sequence[Operation]) -> list[int]:
    """Return the acknowledged items that the queue must still deliver."""
    delivered = [delivery.result for delivery in _deliveries(history)]
    consumed = possible_arguments(history, "ack") if _has_acks(history) else delivered
    return [enqueue.argument for enqueue in successful(history, "enqueue") if enqueue.argument not in consumed]


def _unanswered_dequeues(history: Sequence[Operation]) -> list[Operation]:
    return [operation for operation in history if operation.call == "dequeue" and operation.end is None]


def _loss(history: Sequence[Operation], value: int, totals: str) -> Judgement:
    note = f"an acknowledged item is never delivered ({totals})"
    proof = [*with_argument(history, "enqueue", value), successful(history, "dequeue")[-1]]
    unanswered = _unanswered_dequeues(history)
    if unanswered:
        note += f". A `dequeue` without a reply may have taken it, and the run has {len(unanswered)} of those"
        if not _has_acks(history):
            note += ". The client has no `ack`, so the queue cannot know"
        proof.append(next((dequeue for dequeue in unanswered if dequeue.start > proof[0].start), unanswered[-1]))
    return violation(note, *proof)


def _duplicate(history: Sequence[Operation]) -> Judgement | None:
    """Return a violation if an item is consumed twice. A queue must deliver an item again if its `ack` may be lost."""
    for ack in successful(history, "ack"):
        for delivery in _deliveries(history):
            if delivery.result == ack.argument and delivery.start > ack.end:
                return violation(f"item {ack.argument} is delivered again after its `ack`", ack, delivery)
    if _has_acks(history):
        consumptions = [(ack.argument, ack) for ack in successful(history, "ack")]
    else:
        consumptions = [(delivery.result, delivery) for delivery in _deliveries(history)]
    first_consumptions: dict[int, Operation] = {}
    for value, operation in consumptions:
        if value in first_consumptions:
            enqueue = with_argument(history, "enqueue", value)
            return violation(f"item {value} is consumed twice", *enqueue, first_consumptions[value], operation)
        first_consumptions[value] = operation
    return None


def _reordering(history: Sequence[Operation]) -> Judgement | None:
    """Return a violation if an item is overtaken.

    A `dequeue` without a reply may have taken an item in its turn, which is then delivered later. So each such
    `dequeue` excuses one item that is overtaken after it has begun.
    """
    enqueues = {operation.argument: operation for operation in history if operation.call == "enqueue"}
    first_deliveries: dict[int, Operation] = {}
    for delivery in _deliveries(history):
        first_deliveries.setdefault(delivery.result, delivery)
    unanswered = _unanswered_dequeues(history)
    excused: list[int] = []
    for early in sorted(first_deliveries.values(), key=lambda delivery: delivery.end or 0):
        for value, late in first_deliveries.items():
            enqueue = enqueues[value]
            was_ahead = enqueue.end is not None and enqueue.end < enqueues[early.result].start
            if not was_ahead or late.start <= early.end or value in excused:
                continue
            excused.append(value)
            if len(excused) > sum(dequeue.start <= early.end for dequeue in unanswered):
                note = f"item {early.result} is delivered before item {value}, which was enqueued earlier"
                return violation(note, enqueue, enqueues[early.result], early, late)
    return None
