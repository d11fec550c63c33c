"""Faults in pairs: a restart or pause of one peer, and a cut that spares clients, right after a message (ruling M9).

Independent faults seldom hit the same peers at the same time. Faults after events hit only a peer that records events, and a
follower or a leaseholder often records none.
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from hypothesis import strategies as st

from simharness.model.mutations import Mutation, Partition, PeerPause, Restart
from simharness.model.units import NS_PER_MS
from simharness.properties.effects import Delivery
from simharness.properties.fault_state import FaultState
from simharness.properties.faults import PARTITION, PEER_PAUSE, RESTART, Faults
from simharness.properties.strategies import pick

_AT_PEERS: Final = (RESTART, PEER_PAUSE)
_CUT_LATER_MS: Final = st.sampled_from((0, 50, 50))
"""A cut that comes a little later lets the answer to the message through."""


class FaultPair(NamedTuple):
    """Two faults that follow the next message from `source` to `target`. Their times count from its arrival."""

    source: str
    target: str
    fault: Mutation
    cut: Partition
    cut_ms: int


def has_pairs(allowed: Faults) -> bool:
    """Tell whether a property has the kinds for a pair. One that names events, or wants none, has chosen its own moments."""
    return allowed.events == () and PARTITION in allowed.kinds and any(kind in allowed.kinds for kind in _AT_PEERS)


def possible_targets(
    allowed: Faults, now: FaultState, deliveries: Sequence[Delivery], clients: Collection[str]
) -> list[tuple[str, str, str, str]]:
    """Return each link between servers that has carried a message, with a fault kind and the end of the link that it can hit."""
    links = dict.fromkeys((delivery.source, delivery.target) for delivery in deliveries)
    return [
        (source, target, kind, peer)
        for source, target in sorted(links)
        if source not in clients and target not in clients
        for kind in _AT_PEERS
        for peer in (source, target)
        if kind in allowed.kinds and now.takes(kind, peer)
    ]


@st.composite
def pairs(
    draw: st.DrawFn,
    allowed: Faults,
    now: FaultState,
    targets: Sequence[tuple[str, str, str, str]],
    clients: Sequence[str],
) -> FaultPair:
    """Return a fault at one end of a link, and a cut of that link, or of one end from all servers.

    In half of the cuts one client is on the side of that end, so it does not learn what the others decide.
    """
    source, target, kind, peer = draw(pick(targets))
    # The longer of two, because both faults must outlast a timeout.
    length_ms = max(draw(allowed.duration_ms), draw(allowed.duration_ms))
    fault: Mutation
    if kind == RESTART:
        fault = Restart(at_ns=0, peers=(peer,), down_ns=draw(allowed.down_ms) * NS_PER_MS)
    else:
        fault = PeerPause(at_ns=0, peer=peer, duration_ns=length_ms * NS_PER_MS)
    alone = draw(pick([end for end in (source, target) if end in now.exposed]))
    is_one_link = draw(st.booleans())
    far = [source, target] if is_one_link else [other for other in now.peers if other not in clients]
    exposed = [client for client in clients if client in now.exposed]
    has_client = draw(st.booleans()) if exposed else False
    near = (alone, draw(pick(exposed))) if has_client else (alone,)
    cut = Partition(
        at_ns=draw(_CUT_LATER_MS) * NS_PER_MS, peers_a=near, peers_b=tuple([other for other in far if other != alone])
    )
    return FaultPair(source, target, fault, cut, length_ms)
