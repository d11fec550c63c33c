"""The base class of workloads, and helpers for its subclasses.

A *member* is a peer that clients connect to. The *history* lists all operations, with their times and outcomes.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.support.checked import check_attributes, checked
from simharness.support.errors import ArgumentError


class Workload(ABC):
    """The base class of workloads. A workload says what each client does, and judges the history.

    `step` and `finish` run in one thread per client. They get a `RecordingClient`, whose calls block even if the client
    class is async. If a call has no result, it raises an exception that ends the method. Do not catch that exception.

    Example:
        >>> class UniqueIds(sim.workloads.Workload):
        ...     calls = (sim.workloads.Call("next_id", returns=int),)
        ...     def step(self, client):
        ...         client.next_id()
        ...     def finish(self, client):
        ...         client.next_id()
        ...         return True
        ...     def judge(self, history):
        ...         ids = [operation.result for operation in history if operation.is_ok]
        ...         assert len(ids) == len(set(ids)), "an id was given out twice"
    """

    calls: Sequence[Call] = ()
    """The methods of the client class."""
    lag_symptom: str = "is not up to date"
    """Describes a member for which `finish` still returns False at the deadline."""
    allows_compaction: bool = False
    """Whether a preset may discard the store's history of changes. Its clients must then not depend on old revisions."""

    def __init_subclass__(cls) -> None:
        """Check the class attributes now, and the arguments of the constructor at each call."""
        super().__init_subclass__()
        check_attributes(cls, Workload)
        if "__init__" in cls.__dict__:
            checked(cls)

    def is_write(self, operation: Operation) -> bool:
        """Tell whether a claim of availability covers an operation. By default, it covers the calls without a result.

        If all calls have a result, it covers them all.
        """
        writes = [call.name for call in self.calls if call.returns is None]
        return not writes or operation.call in writes

    @abstractmethod
    def step(self, client: RecordingClient) -> None:
        """Perform one operation, or a few that belong together. Choose with the `random` module, which is seeded."""

    @abstractmethod
    def finish(self, client: RecordingClient) -> bool:
        """Make the final reads at the client's member, and return whether that member is up to date.

        This is repeated until it returns True, or the time for the recovery is over. It also runs before the faults,
        to try the client class.
        """

    @abstractmethod
    def judge(self, history: Sequence[Operation]) -> Judgement | None:
        """Return the judgement of a checker, or use `assert`. Only a judgement can name the operations for the report.

        The operations are in the order of their start. Their times are in nanoseconds. The history begins with the warm-up,
        and ends with a call of `finish` by each client, which has returned.
        """


def checked_keys(keys: Sequence[object], where: str) -> tuple[object, ...]:
    """Return the option `keys` of a workload.

    Raises:
        ArgumentError: If it is empty.
    """
    if not keys:
        raise ArgumentError(f"{where}(keys)", 'must be a list of keys, such as ["x", "y"]')
    return tuple(keys)


def successful(history: Iterable[Operation], call: str) -> list[Operation]:
    """Return the operations of one call that have returned."""
    return [operation for operation in history if operation.call == call and operation.is_ok]


def possible_arguments(history: Iterable[Operation], call: str) -> list[Any]:
    """Return the argument of each operation of one call that may have happened."""
    return [operation.argument for operation in history if operation.call == call and not operation.is_refused]


def deletable_values(client: RecordingClient, call: str) -> list[Any]:
    """Return the values that a client has written with `call`, and has not tried to delete."""
    history = [operation for operation in client.history if operation.client == client.name]
    tried = {operation.argument for operation in history if operation.call == "delete"}
    return [write.argument for write in successful(history, call) if write.argument not in tried]


def with_argument(history: Iterable[Operation], call: str, argument: object) -> list[Operation]:
    """Return the operations of one call that have this argument, whatever their outcome."""
    return [operation for operation in history if operation.call == call and operation.argument == argument]


def violation(note: str, *proof: Operation) -> Judgement:
    """Return a `Fail` with the operations that prove it. An operation may be given twice."""
    distinct = [operation for index, operation in enumerate(proof) if operation not in proof[:index]]
    return Judgement("Fail", note, tuple(sorted(distinct, key=attrgetter("start"))))
