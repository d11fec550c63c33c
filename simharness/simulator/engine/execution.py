"""The types that the engine shares with its callers: limits, termination and collaborators.

The engine knows its network, record sink, evaluator and observer only through the protocols here.
`simulator/run.py` supplies the implementations. A *dispatch* is the handling of one queue entry,
such as a tick or a message delivery.
"""

from typing import Final, Literal, NamedTuple, Protocol

import msgspec

from simharness.simulator.engine.records import Record
from simharness.simulator.network.results import Dial, Drop, MutationEffect, SendOutcome
from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.mutations import Mutation


class Limits(NamedTuple):
    """The limits of one run; None means no limit."""

    dispatches: int | None
    """Dispatches in the whole run."""
    pending: int | None
    """Entries in the queue at one time."""


MAX_MESSAGES: Final = 20_000
"""The default limit on the number of traced messages in a bundle (the saved output of a run)."""
BUDGET_RULES: Final = ("dispatch-budget", "pending-budget")
"""The values of `EngineAbort.rule` for a run that exceeds its `Limits`."""
DEFAULT_LIMITS: Final = Limits(dispatches=100_000_000, pending=1_000_000)
UNLIMITED: Final = Limits(dispatches=None, pending=None)


class Termination(msgspec.Struct, frozen=True, kw_only=True):
    """How a run ended."""

    reason: Literal["duration", "early", "aborted"]
    """`early` means that every assertion was decided before the scenario's duration was up."""
    at_ns: int
    detail: str = ""
    """The error message, if the run was aborted."""


class RecordSink(Protocol):
    """Receives every record of a run (§3.2, engine to bundle writer)."""

    def write_record(self, record: Record) -> None:
        """Receive one record. Records may come in any order."""


class LiveEvaluator(Protocol):
    """Judges assertions during a run (§10.4)."""

    def observe(self, record: Record) -> None:
        """Receive one record, in order of emission."""

    def all_final(self, now_ns: int) -> bool:
        """Tell whether every declared assertion has its final verdict after a dispatch at `now_ns`."""


class DeliveryObserver(Protocol):
    """Sees the delay breakdown of every delivery, and the host calls that a fault affects (§11.3)."""

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Handle one delivery, just before the host's `recv`.

        `at_ns` is its arrival, which is earlier if the host was paused.
        """

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Handle a delivery that is a duplicate (`DuplicateBurst`), just after `delivered`."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Handle a tick that a pause suppresses, or a message or envelope that it delays."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Handle a host seeing the wrong wall time `shown_ns` at the virtual time `at_ns`."""


class Network(Protocol):
    """A directed graph of links and relays that answers send queries deterministically (§5)."""

    def send(self, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str = "") -> SendOutcome:
        """Route one message of `byte_len` bytes on the wire, with its type tag.

        Times never decrease from call to call.
        """

    def dial(self, source: str, target: str, now_ns: int, *, generation: int, is_gone: bool) -> Dial | Drop | None:
        """Connect two hosts before a message is sent. It is called only if the dials of some link can fail.

        Args:
            source: The host that sends.
            target: The host to reach.
            now_ns: The current virtual time.
            generation: A number that changes whenever one of the two processes starts again.
            is_gone: Whether the target's process has ended.

        Returns:
            None if the message can be sent, else a dial to wait for before the next call, or a `Drop`
            after the last retry.
        """

    def apply_mutation(self, mutation: Mutation, at_ns: int) -> MutationEffect:
        """Apply a mutation. Kinds that do not concern the network have no effect."""
