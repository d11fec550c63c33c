"""Hold back gossip against a peer until this node has verified it.

If nodes believed every claim that a peer is Suspect or Dead, one member with a bad link could make
a healthy peer flap everywhere. `SwimNode` therefore offers such claims to `hold` first, and probes
the peer. A held claim ends in one of three ways:

- The peer answers, which disproves the claim (`acked`).
- The member list accepts a claim that is at least as strong (`overtaken`).
- The node applies the claim (`release`), because its probes failed too or the last Ack has `expired`.
"""

from collections.abc import Mapping

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberList, MemberState
from simharness.systems.swim.messages import Record


class UnverifiedSuspicions:
    """The held claims, at most one per peer. Times are in ticks.

    An Ack counts as evidence against a suspicion for one suspicion timeout. A peer with a held
    suspicion is always in `_acked`, and `_deaths` has exactly the peers with a held death.
    """

    __slots__ = ("_acked", "_age_limit", "_claims", "_deaths", "_members")

    def __init__(self, members: MemberList, suspicion_timeout: int) -> None:
        self._members = members
        self._age_limit = suspicion_timeout
        self._claims: dict[NodeId, Record] = {}
        self._acked: dict[NodeId, int] = {}  # the tick of each peer's last Ack
        self._deaths: dict[NodeId, int] = {}  # the tick of the first report

    @property
    def claims(self) -> Mapping[NodeId, Record]:
        """The strongest unverified claim about each peer."""
        return self._claims

    def acked(self, peer: NodeId, tick: int) -> None:
        """Record an answer of `peer`. It disproves the claim about the peer."""
        self._acked[peer] = tick
        self.release(peer)

    def hold(self, claim: Record, tick: int) -> bool:
        """Hold a claim back if it would change the entry and this node has to verify it first.

        A death is always verified. A suspicion is verified if the last ack of the peer is younger
        than the suspicion timeout.

        Returns:
            Whether the claim is held back.
        """
        peer, state, incarnation = claim
        if state is MemberState.ALIVE:
            return False
        member = self._members.get(peer)
        if member is None or (incarnation, state) <= (member.incarnation, member.state):
            return False
        if state is MemberState.DEAD:
            needs_proof = member.state is not MemberState.DEAD
        else:
            answered_recently = peer in self._acked and tick - self._acked[peer] < self._age_limit
            needs_proof = member.state is MemberState.ALIVE and answered_recently
        if not needs_proof:
            return False

        held = self._claims.get(peer)
        if held is None or (incarnation, state) > (held.incarnation, held.state):
            self._claims[peer] = claim
            if state is MemberState.DEAD:
                self._deaths.setdefault(peer, tick)
            else:
                self._deaths.pop(peer, None)
        return True

    def death_reported_at(self, peer: NodeId) -> int | None:
        """Return when another node first reported the unverified death of `peer`, or None."""
        return self._deaths.get(peer)

    def release(self, peer: NodeId) -> Record | None:
        """Remove and return the claim about `peer`, or return None."""
        self._deaths.pop(peer, None)
        return self._claims.pop(peer, None)

    def overtaken(self, peer: NodeId, state: MemberState, incarnation: int) -> None:
        """Drop the claim about `peer` if the current opinion is as strong or stronger."""
        claim = self._claims.get(peer)
        if claim is not None and (incarnation, state) >= (claim.incarnation, claim.state):
            self.release(peer)

    def expired(self, tick: int) -> list[NodeId]:
        """Return the suspected peers whose last ack is now older than the suspicion timeout."""
        if not self._claims:
            return []
        return [peer for peer in self._suspected() if tick - self._acked[peer] >= self._age_limit]

    def due(self) -> int | None:
        """Return the tick of the next expiry, or None."""
        if not self._claims:
            return None
        return min([self._acked[peer] + self._age_limit for peer in self._suspected()], default=None)

    def _suspected(self) -> list[NodeId]:
        return [peer for peer, claim in self._claims.items() if claim.state is MemberState.SUSPECT]
