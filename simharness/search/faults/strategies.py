"""Strategies that draw one fault at a given time.

Targets are drawn from all peers, relays or links. A target is rejected if the fault makes no sense there at that time. So the draws
of one fault do not depend on earlier faults, and Hypothesis can remove one fault without changing the others.
"""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import combinations
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness.search.draws._hypothesis import composite
from simharness.search.draws.numbers import pick
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    ClockOffset,
    Heal,
    Mutation,
    RelayCapacityChange,
    RelayPeerConnDown,
    Restart,
    WorkerExit,
)
from simharness.support.units import NS_PER_MS

_FEW: Final = 6
"""Six peers have 63 groups, the most that one draw can choose from."""

Strategy = Callable[[Faults, FaultState, int], st.SearchStrategy[Mutation]]
"""Returns a strategy for the possible faults of one kind at a given time."""


def cuts(of: Callable[..., Mutation]) -> Strategy:
    """Return the strategy of a cut between peers that faults may hit, and others. In half of the draws, it separates all peers."""

    @composite
    def draws(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
        del allowed
        peers = fault_state.peers
        group = draw(_groups(fault_state.exposed, most=len(peers) - 1))
        rest = tuple(peer for peer in peers if peer not in group)
        is_split = draw(st.sampled_from((False, True)))
        return of(at_ns=at_ns, peers_a=group, peers_b=rest if is_split else draw(_groups(rest, most=len(rest))))

    return draws


def _groups(peers: tuple[str, ...], *, most: int) -> st.SearchStrategy[tuple[str, ...]]:
    """Return a strategy for groups of peers in declared order, which shrinks to one peer. Few peers need only one draw."""
    if len(peers) <= _FEW:
        return st.sampled_from([group for size in range(1, most + 1) for group in combinations(peers, size)])
    sizes = st.sampled_from(tuple(dict.fromkeys((1, min(most, len(peers) // 2), *range(2, most + 1)))))
    drawn = sizes.flatmap(lambda size: st.lists(pick(peers), min_size=size, max_size=size, unique=True))
    return drawn.map(lambda group: tuple(peer for peer in peers if peer in group))


def heals(allowed: Faults, fault_state: FaultState, at_ns: int) -> st.SearchStrategy[Mutation]:
    """Return the strategy of the end of all partitions."""
    del allowed, fault_state
    return st.just(Heal(at_ns=at_ns))


@composite
def _link_groups(draw: st.DrawFn, fault_state: FaultState) -> tuple[LinkRef, ...]:
    """One link, the links from, to, or from and to one peer; shrinks to one link."""
    centre = draw(pick(fault_state.exposed).filter(lambda peer: peer in fault_state.senders))
    shape = draw(st.sampled_from(("one", "from", "to", "around")))
    if shape == "one":
        target = draw(pick(fault_state.peers).filter(lambda peer: peer in fault_state.targets_of(centre)))
        return (LinkRef(source=centre, target=target),)
    outward = tuple(LinkRef(source=centre, target=peer) for peer in fault_state.targets_of(centre))
    inward = tuple(LinkRef(source=peer, target=centre) for peer in fault_state.sources_of(centre))
    return {"from": outward, "to": inward or outward, "around": outward + inward}[shape]


def draw_numbers(draw: st.DrawFn, allowed: Faults, fields: Mapping[str, str]) -> dict[str, Any]:
    """Draw each field from the named strategy in `faults`, and convert milliseconds to nanoseconds."""
    drawn = {field: draw(getattr(allowed, number)) for field, number in fields.items()}
    return {field: drawn[field] * NS_PER_MS if fields[field].endswith("_ms") else drawn[field] for field in fields}


def on_links(of: Callable[..., Mutation], **fields: str) -> Strategy:
    """Return the strategy of a fault on links."""

    @composite
    def draws(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
        return of(at_ns=at_ns, links=draw(_link_groups(fault_state)), **draw_numbers(draw, allowed, fields))

    return draws


def at_peer(of: type[Mutation], **fields: str) -> Strategy:
    """Return the strategy of a fault that is aimed at one peer."""
    make: Callable[..., Mutation] = of

    @composite
    def draws(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
        peer = draw(pick(fault_state.peers).filter(partial(fault_state.takes, of.kind)))
        return make(at_ns=at_ns, peer=peer, **draw_numbers(draw, allowed, fields))

    return draws


@composite
def restarts(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
    """One peer, or all in turn."""
    able = tuple(peer for peer in fault_state.peers if fault_state.takes(Restart.kind, peer))
    peers = draw(st.one_of(pick(able).map(lambda peer: (peer,)), st.just(able)))
    numbers = draw_numbers(draw, allowed, {"down_ns": "down_ms"} | ({"gap_ns": "down_ms"} if len(peers) > 1 else {}))
    return Restart(at_ns=at_ns, peers=peers, **numbers)


def on_messages(of: Callable[..., Mutation], **fields: str) -> Strategy:
    """Return the strategy of a fault that hits one kind of message, the rarest first."""

    @composite
    def draws(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
        counts = fault_state.message_kinds
        kind = draw(pick(sorted(counts, key=lambda name: (counts[name], name))))
        return of(at_ns=at_ns, message_kind=kind, **draw_numbers(draw, allowed, fields))

    return draws


def at_relay(of: Callable[..., Mutation], *, up: bool) -> Strategy:
    """Return the strategy of a fault that is aimed at one relay, which has to be up or down."""

    def draws(allowed: Faults, fault_state: FaultState, at_ns: int) -> st.SearchStrategy[Mutation]:
        del allowed
        relays = pick(fault_state.relays).filter(lambda relay: fault_state.relay_is_up(relay) is up)
        return relays.map(lambda relay: of(at_ns=at_ns, relay=relay))

    return draws


@composite
def worker_exits(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
    """Draw the exit of a worker process, with its status."""
    del allowed
    peer = draw(pick(fault_state.peers).filter(partial(fault_state.takes, WorkerExit.kind)))
    status = draw(st.sampled_from((1, 0, 137)))
    return WorkerExit(at_ns=at_ns, peer=peer, reason="worker process ended", status_code=status)


def clock_offsets(allowed: Faults, fault_state: FaultState, at_ns: int) -> st.SearchStrategy[Mutation]:
    """Return offsets that do not set the clock to a time before 0 (ruling M3)."""
    drawn = at_peer(ClockOffset, offset_ns="offset_ms")(allowed, fault_state, at_ns)
    return drawn.map(lambda fault: msgspec.structs.replace(fault, offset_ns=max(-at_ns, fault.offset_ns)))  # type: ignore[union-attr]


@composite
def capacity_changes(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
    """Draw a new value for one limit of a running relay."""
    relay = draw(pick(fault_state.relays).filter(fault_state.relay_is_up))
    field = draw(st.sampled_from(("egress_capacity_bps_per_link", "ingress_capacity_bps", "queue_depth_bytes")))
    value = draw(allowed.queue_bytes if field == "queue_depth_bytes" else allowed.capacity_bps)
    return RelayCapacityChange(at_ns=at_ns, relay=relay, **{field: value})


@composite
def refused_pairs(draw: st.DrawFn, allowed: Faults, fault_state: FaultState, at_ns: int) -> Mutation:
    """Draw a pair of peers that a relay refuses for some time."""
    relay = draw(
        pick(fault_state.relays).filter(
            lambda relay: any(map(partial(fault_state.through, relay), fault_state.exposed))
        )
    )
    source = draw(pick(fault_state.exposed).filter(partial(fault_state.through, relay)))
    target = draw(pick(fault_state.peers).filter(lambda peer: peer in fault_state.through(relay, source)))
    duration_ns = draw(allowed.duration_ms) * NS_PER_MS
    return RelayPeerConnDown(at_ns=at_ns, relay=relay, source=source, target=target, duration_ns=duration_ns)
