"""Faults that wait for an event instead of a time: `after = { event = "BecameLeader", nth = 2, delay_ns = 0 }` (ruling M9)."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from simharness.model.links import LinkRef
from simharness.model.mutations import ClockOffset, Mutation

RECORDER: Final = "@recorder"
"""Used in place of a peer id: the peer that recorded the event."""
OTHERS: Final = "@others"
"""Used in place of a peer id: every other peer."""
SAME_KIND: Final = "@same_kind"
"""Used in place of a peer id: every other peer of the host kind that recorded the event."""


class After(msgspec.Struct, frozen=True, kw_only=True):
    """The time `delay_ns` after the `nth` event of a kind, counted over some peers, or over all of the run."""

    event: str
    nth: int = 1
    delay_ns: int = 0
    peers: tuple[str, ...] | None = None
    """Only the events of these peers count. None for those of all peers."""
    until_ns: int | None = None
    """If the event comes later than this, nothing follows it. None for no limit."""


class Triggered(msgspec.Struct, frozen=True, kw_only=True):
    """A mutation that is applied after an event; its own `at_ns` is 0.

    Its peers may be `RECORDER`, `OTHERS` and `SAME_KIND`.
    """

    after: After
    mutation: Mutation


def mutation_of(one: Mutation | Triggered) -> Mutation:
    """Return the mutation of a fault, whether it follows an event or not."""
    return one.mutation if isinstance(one, Triggered) else one


def aimed(mutation: Mutation, at_ns: int, recorder: str, kinds: Mapping[str, str]) -> tuple[Mutation, ...]:
    """Return the concrete mutations of a triggered one, in the order of the peers.

    Args:
        mutation: With `RECORDER`, `OTHERS` or `SAME_KIND` for peers.
        at_ns: When they are applied.
        recorder: The peer that recorded the event.
        kinds: The host kind of every declared peer.
    """
    others = tuple([peer for peer in kinds if peer != recorder])
    alike = tuple([peer for peer in others if kinds[peer] == kinds[recorder]])
    ids = {RECORDER: (recorder,), OTHERS: others, SAME_KIND: alike}
    changed: dict[str, Any] = {"at_ns": at_ns}
    for name in mutation.__struct_fields__:
        value = getattr(mutation, name)
        if isinstance(value, tuple):
            changed[name] = tuple(dict.fromkeys(one for item in value for one in _meant(item, ids)))
    if () in changed.values():
        return ()
    if "peers_b" in changed and not (apart := tuple([p for p in changed["peers_b"] if p not in changed["peers_a"]])):
        return ()
    if "peers_b" in changed:
        changed["peers_b"] = apart
    if isinstance(mutation, ClockOffset):  # a clock never shows a time before 0
        changed["offset_ns"] = max(-at_ns, mutation.offset_ns)
    peer = getattr(mutation, "peer", None)
    if peer is None:
        return (msgspec.structs.replace(mutation, **changed),)
    return tuple([msgspec.structs.replace(mutation, **changed, peer=one) for one in ids.get(peer, (peer,))])


def _meant(item: str | LinkRef, ids: dict[str, tuple[str, ...]]) -> Iterable[str | LinkRef]:
    """Return the concrete ids or links for a peer id or link of a triggered mutation."""
    if isinstance(item, str):
        return ids.get(item, (item,))
    ends = [(a, b) for a in ids.get(item.source, (item.source,)) for b in ids.get(item.target, (item.target,))]
    return [LinkRef(source=a, target=b) for a, b in ends if a != b]
