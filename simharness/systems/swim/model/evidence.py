"""What a node knows about its peers, as far as the timing of its probes depends on it.

This module judges nothing. The rules of membership verify the opinions, and run before the rules that use this module.
"""

from decimal import Decimal
from typing import Final

from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState

ALIVE: Final = MemberState.ALIVE
SUSPECT: Final = MemberState.SUSPECT
DEAD: Final = MemberState.DEAD

Opinion = tuple[int, MemberState]
"""Incarnation and state. The greater opinion wins."""

_LOG2: Final = {n: int(round(Decimal(n).ln() / Decimal(2).ln() * 2**24, 9)) for n in range(1, 18)}
"""Logarithms in the protocol's unit of 2**-24, rounded down. The settings allow at most 16 confirmations."""


class Evidence:
    """The opinions of one node, the rumours that it has yet to verify, and the accusers of each peer."""

    def __init__(self, own: NodeId, config: SwimConfig, members: dict[NodeId, int]) -> None:
        self._own, self._config = own, config
        self.opinions: dict[NodeId, Opinion] = {peer: (n, ALIVE) for peer, n in members.items() if peer != own}
        self.rumours: dict[NodeId, Opinion] = {}
        self.death_reported_at: dict[NodeId, int] = {}
        self._answered_at: dict[NodeId, int] = {}
        self._accusers: dict[NodeId, tuple[int, list[NodeId]]] = {}  # with the incarnation that they accuse

    def state(self, peer: NodeId) -> MemberState | None:
        """Return the state of a peer, or None if it is no member."""
        return self.opinions[peer][1] if peer in self.opinions else None

    def living(self) -> list[NodeId]:
        """Return the members that are not Dead, in the order of their ids."""
        return sorted(peer for peer, (_, state) in self.opinions.items() if state is not DEAD)

    def dead(self) -> list[NodeId]:
        """Return the Dead members, in the order of their ids."""
        return sorted(peer for peer, (_, state) in self.opinions.items() if state is DEAD)

    def incarnation(self, peer: NodeId) -> int:
        """Return the highest incarnation of a member that the node has heard of."""
        return max(self.opinions[peer], self.rumours.get(peer, (0, ALIVE)))[0]

    def adopt(self, peer: NodeId, opinion: Opinion) -> bool:
        """Take an opinion if it wins, and return whether it did. It settles weaker rumours and accusations."""
        if peer == self._own or opinion <= self.opinions.get(peer, (-1, ALIVE)):
            return False
        self.opinions[peer] = opinion
        if peer in self.rumours and self.rumours[peer] <= opinion:
            self.drop_rumour(peer)
        if opinion[1] is not SUSPECT and peer in self._accusers and self._accusers[peer][0] <= opinion[0]:
            del self._accusers[peer]
        return True

    def hold(self, peer: NodeId, claim: Opinion, tick: int) -> bool:
        """Keep a claim as a rumour if the node must verify it, and return whether it must."""
        if self.state(peer) in (None, DEAD) or claim[1] is ALIVE or claim <= self.opinions[peer]:
            return False
        if claim[1] is SUSPECT and not (self.state(peer) is ALIVE and self._answered_recently(peer, tick)):
            return False
        if claim > self.rumours.get(peer, (-1, ALIVE)):
            first_report = self.death_reported_at.pop(peer, tick)
            self.rumours[peer] = claim
            if claim[1] is DEAD:
                self.death_reported_at[peer] = first_report
        return True

    def drop_rumour(self, peer: NodeId) -> Opinion | None:
        """Remove and return the rumour about a peer."""
        self.death_reported_at.pop(peer, None)
        return self.rumours.pop(peer, None)

    def answered(self, peer: NodeId, tick: int) -> None:
        """Record a direct or relayed Ack. It disproves the rumour about the peer."""
        self._answered_at[peer] = tick
        self.drop_rumour(peer)

    def uncontradicted(self, tick: int) -> list[NodeId]:
        """Return the peers that are rumoured to be Suspect, and whose last Ack is too old to contradict that."""
        suspects = [peer for peer, (_, state) in self.rumours.items() if state is SUSPECT]
        return [peer for peer in suspects if not self._answered_recently(peer, tick)]

    def _answered_recently(self, peer: NodeId, tick: int) -> bool:
        return peer in self._answered_at and tick - self._answered_at[peer] < self._config.suspicion_timeout

    def accuse(self, peer: NodeId, incarnation: int, accuser: NodeId | None) -> None:
        """Record that the probe of `accuser` failed. Only the first accusers of the latest incarnation count."""
        lifeguard = self._config.lifeguard
        if lifeguard is None or accuser is None or peer not in self.opinions or incarnation < self.opinions[peer][0]:
            return
        if peer not in self._accusers or incarnation > self._accusers[peer][0]:
            self._accusers[peer] = incarnation, []
        accused, accusers = self._accusers[peer]
        if incarnation == accused and accuser not in accusers and len(accusers) <= lifeguard.confirmations:
            accusers.append(accuser)

    def suspicion_ticks(self, peer: NodeId) -> int:
        """Return the suspicion timeout for a peer. With Lifeguard it falls with the logarithm of the confirmations."""
        lifeguard, shortest = self._config.lifeguard, self._config.suspicion_timeout
        if lifeguard is None or (wanted := min(lifeguard.confirmations, len(self.living()) - 1)) < 1:
            return shortest
        accused, accusers = self._accusers.get(peer, (-1, []))
        confirmed = len(set(accusers) - {self._own}) if accused == self.opinions[peer][0] else 0
        longest = shortest * lifeguard.max_suspicion_factor
        return longest - (longest - shortest) * _LOG2[min(confirmed, wanted) + 1] // _LOG2[wanted + 1]
