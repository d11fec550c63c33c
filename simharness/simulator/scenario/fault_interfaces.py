"""What the methods of a fault class receive from a search and from the engine.

Fault classes are part of a scenario, so they can import neither the engine nor Hypothesis. They use these interfaces instead.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from simharness.simulator.scenario.links import Delay
from simharness.support.units import U64_MAX

_Item = TypeVar("_Item")

Source = str | Sequence[Any]
"""Where a search gets the value of a field: the name of an option of `sim.faults`, or the values, mildest first."""


class AcceptingKind(Protocol):
    """The part of a host kind that decides which faults may hit its peers."""

    @property
    def accepts(self) -> tuple[type, ...]:
        """As in `Kind`."""

    @property
    def is_external(self) -> bool:
        """As in `Kind`."""


class Targets(Protocol):
    """What a fault can hit at one moment of a run. `FaultState` implements it, and documents each member."""

    peers: tuple[str, ...]
    exposed: tuple[str, ...]
    relays: tuple[str, ...]
    message_kinds: Mapping[str, int]

    @property
    def senders(self) -> tuple[str, ...]:
        """The peers that have a route to another."""

    @property
    def is_cut(self) -> bool:
        """Whether a cut is active."""

    def targets_of(self, source: str) -> tuple[str, ...]:
        """Return the peers that `source` has a route to."""

    def sources_of(self, target: str) -> tuple[str, ...]:
        """Return the peers that have a route to `target`."""

    def through(self, relay: str, source: str) -> tuple[str, ...]:
        """Return the peers that `source` reaches through `relay`."""

    def is_up(self, peer: str) -> bool:
        """Tell whether a peer is neither killed nor exited."""

    def relay_is_up(self, relay: str) -> bool:
        """Tell whether a relay is not killed."""

    def all_accept(self, kind: str) -> bool:
        """Tell whether every exposed peer accepts this fault kind."""

    def takes(self, kind: str, peer: str) -> bool:
        """Tell whether a fault of this kind may hit a peer now."""


class Draw(Protocol):
    """The random choices for one fault. Each choice shrinks towards its first alternative."""

    state: Targets

    def pick(self, items: Sequence[_Item], where: Callable[[_Item], object] | None = None) -> _Item:
        """Choose one of the items that satisfy `where`.

        Pass all peers with a condition, instead of a filtered list. A fault's choices then do not depend on
        earlier faults, so Hypothesis can remove one fault without changing the others.
        """

    def flag(self) -> bool:
        """Choose True or False."""

    def group(self, peers: tuple[str, ...], *, max_size: int) -> tuple[str, ...]:
        """Choose at least one peer, and keep their order."""

    def value(self, source: Source) -> Any:
        """Choose the value of a field. An option in milliseconds gives nanoseconds."""


class Delivery(NamedTuple):
    """One message that reached its host."""

    source: str
    target: str
    sent_at_ns: int
    at_ns: int
    delay: Delay
    message_kind: str


class _EventRecord(Protocol):
    """The part of the engine's `EventRecord` that faults read."""

    virtual_time_ns: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]


class Evidence:
    """What happened in a finished run, from which each fault counts its visible effects. `Effects` fills it in.

    Attribution is approximate: many faults count everything since they began.
    """

    def __init__(self) -> None:
        self.events: Sequence[_EventRecord] = ()
        self.drops: Sequence[_EventRecord] = ()
        """The events about refused and lost messages."""
        self.mutations: Sequence[object] = ()
        """The faults and repairs that were applied."""

        # The remaining lists stay empty unless the run has an observer; see `Mutation.needs_observer`.
        self.deliveries: list[Delivery] = []
        self.copied_at: list[int] = []
        """The times of duplicate deliveries."""
        self.held_calls: list[tuple[str, int]] = []
        """The peer and the time of each host call that a pause held back."""
        self.skewed_calls: list[tuple[str, int]] = []
        """The peer and the time of each host call that saw a wrong clock."""

    def dropped_messages(self, *reasons: str, from_ns: int, until_ns: int = U64_MAX) -> list[tuple[str, str]]:
        """Return source and target of each message that was refused or lost for one of these reasons in a period."""
        drops = (drop.event for drop in self.drops if from_ns <= drop.virtual_time_ns < until_ns)
        return [(event["from"], event["to"]) for event in drops if event["reason"] in reasons]

    def delays_since(self, from_ns: int) -> list[Delay]:
        """Return the delays of the messages that were delivered at or after a time."""
        return [delivery.delay for delivery in self.deliveries if delivery.at_ns >= from_ns]

    def event_times(self, peer: str) -> list[int]:
        """Return the times of the events that a peer recorded."""
        peer_records = (event for event in self.events if event.host_id == peer and event.kind_tag != "engine")
        return [event.virtual_time_ns for event in peer_records]

    def events_of(self, peer: str, kind: str, from_ns: int, until_ns: int = U64_MAX) -> list[dict[str, Any]]:
        """Return a peer's events of one kind in a period, including those that the engine recorded for it."""
        records = (item for item in self.events if item.host_id == peer and item.event["kind"] == kind)
        return [record.event for record in records if from_ns <= record.virtual_time_ns < until_ns]
