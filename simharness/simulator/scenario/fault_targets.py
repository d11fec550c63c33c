"""The target of each fault kind: one peer, several peers, the two sides of a cut, or links.

Each `match` is exhaustive, so the type checker names this file when a kind of fault is added.
"""

from typing import assert_never

from msgspec.structs import replace

from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    AimedMutation,
    ConnectionDrop,
    ConnectionReset,
    Heal,
    LinkMutation,
    MessageDelay,
    MessageLoss,
    Mutation,
    OneWayCut,
    Partition,
    RelayBoot,
    RelayCapacityChange,
    RelayKill,
    RelayPeerConnDown,
    Restart,
)

_Untargeted = Heal | MessageLoss | MessageDelay | RelayKill | RelayBoot | RelayCapacityChange
"""A mutation that names no peer. It acts on the whole network, or on a relay."""


def peers_hit(fault: Mutation) -> tuple[str, ...]:
    """Return the peers that a fault names. That of a link or a cut hits both ends."""
    match fault:
        case Partition() | OneWayCut():
            return (*fault.peers_a, *fault.peers_b)
        case Restart():
            return fault.peers
        case RelayPeerConnDown():
            return (fault.source, fault.target)
        case ConnectionReset(other=str(other)) | ConnectionDrop(other=str(other)):
            return (fault.peer, other)
        case _ if isinstance(fault, AimedMutation):
            return (fault.peer,)
        case _ if isinstance(fault, LinkMutation):
            return tuple([end for link in fault.links for end in (link.source, link.target)])
        case _ if isinstance(fault, _Untargeted):
            return ()
        case _:
            assert_never(fault)


def aimed_at(fault: Mutation, *, peer: str, cut: LinkRef, links: tuple[LinkRef, ...]) -> Mutation:
    """Return a fault with the target that suits its kind, and with `at_ns` 0 as a trigger needs it.

    Args:
        fault: Its other parameters stay.
        peer: The target of a fault of peers.
        cut: The two sides of a partition or a one-way cut.
        links: The target of a fault of links.
    """
    fault = replace(fault, at_ns=0)
    match fault:
        case Partition() | OneWayCut():
            return replace(fault, peers_a=(cut.source,), peers_b=(cut.target,))
        case Restart():
            return replace(fault, peers=(peer,), gap_ns=0)
        case RelayPeerConnDown():
            return replace(fault, source=cut.source, target=cut.target)
        case _ if isinstance(fault, AimedMutation):
            return replace(fault, peer=peer)
        case _ if isinstance(fault, LinkMutation):
            return replace(fault, links=links)
        case _ if isinstance(fault, _Untargeted):
            return fault
        case _:
            assert_never(fault)
