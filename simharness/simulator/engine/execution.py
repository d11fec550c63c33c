"""The limits of a run (ruling E26), how it ends, and the protocols of the components that the engine calls."""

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
"""The most messages that a bundle holds, if its command has no other limit."""
BUDGET_RULES: Final = ("dispatch-budget", "pending-budget")
"""The rules of the aborts at these limits."""
DEFAULT_LIMITS: Final = Limits(100_000_000, 1_000_000)
UNLIMITED: Final = Limits(None, None)


class Termination(msgspec.Struct, frozen=True, kw_only=True):
    """How a run ended (ruling B6)."""

    reason: Literal["duration", "early", "aborted"]
    at_ns: int
    detail: str = ""


class RecordSink(Protocol):
    """Receives every record of a run (§3.2, engine to bundle writer)."""

    def write_record(self, record: Record) -> None:
        """Receive one record. Records may come in any order."""


class LiveEvaluator(Protocol):
    """Judges assertions during a run (§10.4)."""

    def observe(self, record: Record) -> None:
        """Receive one record, in order of emission."""

    def all_final(self, now_ns: int) -> bool:
        """Tell whether every declared assertion has its final verdict once all dispatches up to `now_ns` are done."""


class DeliveryObserver(Protocol):
    """Receives the delay parts of every delivery (§11.3), and the host calls that mutations suppress or change (K2)."""

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Handle one delivery, just before the host's `recv`. `at_ns` is its arrival, which is earlier if the host was paused."""

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Handle a delivery that is a duplicate (`DuplicateBurst`), just after `delivered`."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Handle a tick that a pause suppresses, or a message or envelope that it delays."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Handle a call of a host at `at_ns` whose clock shows another time."""


class Network(Protocol):
    """A directed graph of links and relays that answers send queries deterministically (§5)."""

    def send(self, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str = "") -> SendOutcome:
        """Route one message of `byte_len` bytes on the wire, with its type tag. Times never decrease from call to call."""

    def dial(self, source: str, target: str, now_ns: int, *, generation: int, is_gone: bool) -> Dial | Drop | None:
        """Connect two hosts before a message is sent (ruling N27). It is called only if the dials of some link can fail.

        Args:
            source: The host that sends.
            target: The host to reach.
            now_ns: The clock.
            generation: A number that changes whenever one of the two processes starts again.
            is_gone: Whether the target's process has ended.

        Returns:
            None if the message can be sent, else a dial to wait for before the next call, or a `Drop` after the last retry.
        """

    def apply_mutation(self, mutation: Mutation, at_ns: int) -> MutationEffect:
        """Apply a mutation. Kinds that do not concern the network have no effect."""
