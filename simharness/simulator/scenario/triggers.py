"""Mutations that follow an event instead of having a fixed time, and the placeholders for their targets."""

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, Self

import msgspec

from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.checked_struct import CheckedStruct

RECORDER: Final = "@recorder"
"""Used in place of a peer id: the peer that recorded the event."""
OTHERS: Final = "@others"
"""Used in place of a peer id: every other peer."""
SAME_KIND: Final = "@same_kind"
"""Used in place of a peer id: every other peer of the host kind that recorded the event."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """A group of events of one kind, so that a fault can wait for the nth event, or *visit*, of that group.

    Only runs with a driver have sites. Their class is `DriverKind.Site`, and the core never reads its fields.
    """

    event_kind: ClassVar[str]
    """The kind of the events that are visits."""

    @classmethod
    @abstractmethod
    def of_event(cls, event: Mapping[str, Any]) -> Self | None:
        """Return the site that an event visits, or None."""

    @property
    @abstractmethod
    def is_request(self) -> bool:
        """Whether a visit sends a request, which a crash with `loses_request` can take back."""

    @property
    @abstractmethod
    def complexity(self) -> int:
        """A number that `DriverKind.with_simpler_sites` lowers."""

    @abstractmethod
    def aim(self, fault: Mutation, visit: Mapping[str, Any]) -> Mutation:
        """Return a fault that follows a visit, with the fields that only the visit's event can supply."""

    @abstractmethod
    def side_effect(self, fault: Mutation, visit: Mapping[str, Any], at_ns: int) -> Mutation | None:
        """Return a further mutation that comes with a fault after a visit, or None."""


class After(CheckedStruct, frozen=True, kw_only=True):
    """The trigger of a `sim.fault.Triggered` fault: `delay_ns` after the `nth` occurrence of `event`.

    Example:
        >>> third_write = sim.fault.After(event="Stored", nth=3, peers=("a",), delay_ns=1 * MS)
    """

    event: str
    nth: int = 1
    delay_ns: int = 0
    peers: tuple[str, ...] | None = None
    """Count only these peers' events. None for all peers."""
    until_ns: int | None = None
    """Events after this time trigger nothing. None for no limit."""
    site: Site | None = None
    """In a service test, count only the visits to this site, such as one kind of request."""

    @property
    def counted(self) -> str | Site:
        """The site or, without one, the event kind that `nth` counts."""
        return self.event if self.site is None else self.site


class Triggered(CheckedStruct, frozen=True, kw_only=True):
    """A mutation that is applied after an event. Its own `at_ns` is 0.

    In place of a peer id it may have `"@recorder"` for the peer that recorded the event. `"@others"`
    means all other peers, and `"@same_kind"` the other peers of the recorder's host kind.

    Example:
        >>> crash = sim.fault.Triggered(
        ...     after=sim.fault.After(event="Stored"),
        ...     mutation=sim.fault.Restart(at_ns=0, peers=("@recorder",), down_ns=100 * MS),
        ... )
        >>> sim.simulate(replace(scenario, triggered=(crash,))).verdicts[0].outcome
        'Pass'
    """

    after: After
    mutation: Mutation


def mutation_of(fault: Mutation | Triggered) -> Mutation:
    """Return the mutation of a fault, whether it follows an event or not."""
    return fault.mutation if isinstance(fault, Triggered) else fault


def resolve_targets(mutation: Mutation, at_ns: int, recorder: str, kinds: Mapping[str, str]) -> tuple[Mutation, ...]:
    """Replace the placeholders in a triggered mutation with peer ids, and set its time.

    Args:
        mutation: May contain `RECORDER`, `OTHERS` or `SAME_KIND` in place of peer ids.
        at_ns: When the resulting mutations take effect.
        recorder: The peer that recorded the event.
        kinds: The host kind of every declared peer.
    """
    others = tuple([peer for peer in kinds if peer != recorder])
    same_kind = tuple([peer for peer in others if kinds[peer] == kinds[recorder]])
    placeholders = {RECORDER: (recorder,), OTHERS: others, SAME_KIND: same_kind}
    return expand_groups(mutation.following_event(at_ns, recorder), placeholders)


def expand_groups(mutation: Mutation, groups: Mapping[str, Sequence[str]]) -> tuple[Mutation, ...]:
    """Replace each name of a group, such as a placeholder or a service, with the ids of its peers.

    A mutation with a single `peer` field gives one copy per peer of the group. The result is empty
    if nothing is left to target.
    """
    changed: dict[str, Any] = {}
    for name in mutation.__struct_fields__:
        value = getattr(mutation, name)
        if isinstance(value, tuple):  # every tuple field lists peers or links
            targets = [target for item in value for target in _expand(item, groups)]
            if not targets:
                return ()
            changed[name] = tuple(dict.fromkeys(targets))
    if isinstance(mutation, Cut):  # a peer cannot be on both sides
        changed["peers_b"] = tuple([peer for peer in changed["peers_b"] if peer not in changed["peers_a"]])
        if not changed["peers_b"]:
            return ()
    peer = getattr(mutation, "peer", None)
    if peer is None:
        return (msgspec.structs.replace(mutation, **changed),)
    return tuple([msgspec.structs.replace(mutation, **changed, peer=target) for target in groups.get(peer, (peer,))])


def _expand(item: str | LinkRef, groups: Mapping[str, Sequence[str]]) -> Iterable[str | LinkRef]:
    """Return the concrete ids or links for a peer id or link that may name a group."""
    if isinstance(item, str):
        return groups.get(item, (item,))
    sources = groups.get(item.source, (item.source,))
    targets = groups.get(item.target, (item.target,))
    return [LinkRef(source=source, target=target) for source in sources for target in targets if source != target]
