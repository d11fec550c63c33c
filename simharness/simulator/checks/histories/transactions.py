"""Parse a history of list-append transactions, and index it by key.

Each key holds a list, and each *element* is appended to a key only once. So an element identifies its *writer*, and the
longest read of a key shows the order of its appends. An append that no read shows is *unobserved*.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from simharness.simulator.checks.histories.operations import (
    TRANSACTION,
    Operation,
    Time,
    is_step,
    normalize_history,
)
from simharness.support.safe_repr import shown

Elements = tuple[Hashable, ...]


@dataclass(eq=False)
class Transaction:
    """An operation, with its appends by key."""

    number: int
    """The index in `Transactions.by_number`."""
    operation: Operation
    appends: dict[Hashable, Elements] = field(default_factory=dict)


class Read(NamedTuple):
    """One read by a transaction that is known to have committed."""

    reader: Transaction
    elements: Elements
    own_appends: Elements
    """The elements that the reader had appended to the key before this read."""

    @property
    def external(self) -> Elements:
        """The elements before the reader's own appends."""
        return self.elements[: len(self.elements) - len(self.own_appends)]


@dataclass(eq=False)
class KeyHistory:
    """All reads and appends of one key."""

    key: Hashable
    writers: dict[Hashable, Transaction] = field(default_factory=dict)
    """The writer of each element, whether it committed or not."""
    reads: list[Read] = field(default_factory=list)
    """In the order in which their transactions ended."""
    order: Elements = ()
    """The result of the longest read."""


class Transactions:
    """A validated history. It does not change after construction.

    Raises:
        TypeError: If an operation, a step or a result has the wrong shape.
        ValueError: If an operation is not a transaction, or an element is appended to a key twice.
    """

    def __init__(self, history: Iterable[Operation]) -> None:
        operations = normalize_history(history)
        for index, operation in enumerate(operations):
            _validate(operation, f"history[{index}]")
        operations.sort(key=lambda operation: (_last_time(operation), operation.start))
        self.by_number = [Transaction(number, operation) for number, operation in enumerate(operations)]
        """All transactions, in the order in which they ended. A transaction without an end is placed at its start."""
        self.keys: dict[Hashable, KeyHistory] = {}
        for transaction in self.by_number:
            self._index(transaction)
        observed = {history.writers.get(element) for history in self.keys.values() for element in history.order}
        self.committed = dict.fromkeys(
            transaction for transaction in self.by_number if transaction.operation.is_ok or transaction in observed
        )
        """An ordered set. A transaction with an unknown outcome counts only if a read shows one of its appends."""

    def _index(self, transaction: Transaction) -> None:
        operation = transaction.operation
        for position, (call, key, element) in enumerate(operation.argument):
            if key not in self.keys:
                self.keys[key] = KeyHistory(key)
            history = self.keys[key]
            own_appends = transaction.appends.get(key, ())
            if call == "append":
                if element in history.writers:
                    raise ValueError(f"{shown(element)} is appended to {shown(key)} twice; use each value only once")
                history.writers[element] = transaction
                transaction.appends[key] = (*own_appends, element)
            elif operation.is_ok:
                elements = operation.result[position] or ()
                history.reads.append(Read(transaction, elements, own_appends))
                history.order = max(history.order, elements, key=len)

    def unobserved(self, history: KeyHistory) -> dict[Transaction, Hashable]:
        """Return the committed transactions with an unobserved append to a key, each with its first such element."""
        observed = set(history.order)
        first_elements: dict[Transaction, Hashable] = {}
        for element, writer in history.writers.items():
            if element not in observed and writer in self.committed:
                first_elements.setdefault(writer, element)
        return first_elements


def _last_time(operation: Operation) -> Time:
    return operation.start if operation.end is None else operation.end


def _validate(operation: Operation, where: str) -> None:
    if operation.call != TRANSACTION:
        raise ValueError(f"{where} has the call {shown(operation.call)}; use {TRANSACTION!r}")
    steps = operation.argument
    if not _is_list(steps):
        raise TypeError(f"{where} has the argument {shown(steps)}; use a list of steps")
    for step in steps:
        if not is_step(step):
            raise TypeError(f"{where} has the step {shown(step)}; use ('append', key, value) or ('read', key, None)")
    if not operation.is_ok:
        return
    if not _is_list(operation.result) or len(operation.result) != len(steps):
        raise TypeError(f"{where} has the result {shown(operation.result)}; use a list with one entry for each step")
    for (call, key, _), result in zip(steps, operation.result, strict=True):
        if call == "read" and result is not None and not _is_list(result):
            raise TypeError(f"{where} read {shown(result)} from {shown(key)}; a read returns a list or None")


def _is_list(value: Any) -> bool:
    """Tell whether a value was a list or tuple before `normalize_history`, which turns dictionaries into a subclass."""
    return type(value) is tuple
