"""The list-append workload."""

import random
from collections.abc import Iterator, Sequence
from typing import Any, Final

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import Workload, checked_keys, successful, violation
from simharness.simulator.checks.histories.anomalies import Level
from simharness.simulator.checks.histories.isolation import is_isolated
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import TRANSACTION, Operation
from simharness.simulator.checks.histories.transactions import Transactions

_MAX_STEPS: Final = 4


class ListAppend(Workload):
    """Transactions keep an isolation level, and in the end each member has every committed append.

    The client class has one method, `transaction(steps)`. Each step is `("append", key, value)` with an integer, or
    `("read", key, None)`. The method runs the steps in order, in one transaction, and returns an entry for each: None for
    an append, and the key's list of integers for a read. None also stands for an empty list. If the database aborts the
    transaction, raise `Refused`, so that a read of its appends is found too.

    Source: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", 2020.

    Args:
        level: As for `sim.checks.is_isolated`.
        keys: The keys. Their lists must be empty at the start.

    Raises:
        InputError: If the level is unknown, or there is no key.

    Example:
        >>> workload = sim.workloads.ListAppend("snapshot isolation")
    """

    calls = (Call(TRANSACTION, ("steps",), returns=list[list[int] | None]),)
    allows_compaction = True

    def __init__(self, level: Level, keys: Sequence[object] = ("x", "y", "z")) -> None:
        self._level = level
        self._keys = checked_keys(keys, "sim.workloads.ListAppend")

    def step(self, client: RecordingClient) -> None:
        """Run a transaction of random reads and appends."""
        keys = random.choices(self._keys, k=random.randint(1, _MAX_STEPS))
        _run(client, [_random_step(client, key) for key in keys])

    def is_write(self, operation: Operation) -> bool:
        """Cover the transactions that append."""
        return any(kind == "append" for kind, _, _ in operation.argument)

    def finish(self, client: RecordingClient) -> bool:
        """Read all keys, and return whether they have every committed append."""
        _run(client, [("read", key, None) for key in self._keys])
        history = client.history
        return not any(_missing_appends(history, _last_by_client(history)[client.name]))

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Check the isolation level. Most levels allow stale reads, so also compare the final reads with the appends."""
        judgement = is_isolated(history, self._level)
        if judgement.outcome == "Fail":
            return judgement
        for final_read in _last_by_client(history).values():
            for writer, key, value in _missing_appends(history, final_read):
                note = f"a committed append is lost: {key} lacks {value} at {final_read.member}"
                return violation(note, writer, final_read)
        return judgement


def _random_step(client: RecordingClient, key: object) -> tuple[str, object, int | None]:
    return ("read", key, None) if random.getrandbits(1) else ("append", key, client.unique_value())


def _run(client: RecordingClient, steps: Sequence[tuple[str, object, int | None]]) -> None:
    results = client.transaction(tuple(steps))
    if len(results) != len(steps):
        raise TypeError(f"`transaction` must return one entry for each of its {len(steps)} steps, not {results}")


def _last_by_client(history: Sequence[Operation]) -> dict[Any, Operation]:
    return {transaction.client: transaction for transaction in successful(history, TRANSACTION)}


def _missing_appends(history: Sequence[Operation], final_read: Operation) -> Iterator[tuple[Operation, Any, int]]:
    """Yield the writer, the key and the value of each committed append that a final read lacks."""
    lists = {key: elements or () for (_, key, _), elements in zip(final_read.argument, final_read.result, strict=True)}
    for transaction in Transactions(history).committed:  # it includes an unknown one if a read shows a part of it
        writer = transaction.operation
        for call, key, value in writer.argument:
            if call == "append" and value not in lists[key]:
                yield writer, key, value
