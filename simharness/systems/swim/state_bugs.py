"""Planted bugs in SWIM's names, metadata and anti-entropy.

Each class is wrong on purpose: it overrides a few methods of the correct component that it extends.
`bugs.py` maps bug names to these classes and mixes them into a node. The first sentence of a
class's docstring is shown to users as the description of its bug.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from simharness.systems.swim.anti_entropy import AntiEntropy
from simharness.systems.swim.diagnostics import Reason
from simharness.systems.swim.dissemination import UNBOUNDED
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import Member, MemberState
from simharness.systems.swim.messages import (
    Ack,
    JoinRequest,
    Message,
    MetadataEntry,
    MetadataGossip,
    NameEntry,
    Ping,
    Record,
    RegistryGossip,
)
from simharness.systems.swim.names import (
    METADATA_PER_MESSAGE,
    NAMES_PER_MESSAGE,
    Metadata,
    Names,
    Registry,
    rank,
    take_pending,
)
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.outbox import Outbox, Outgoing, Output
from simharness.systems.swim.wire import metadata_json, name_json, pack_combined

# --- the exchange of state --------------------------------------------------------------------------------------------


class StateNeverCompared(AntiEntropy):
    """Members never compare their states, so news that a node has missed never reaches it."""

    __slots__ = ()

    def start_round(self, tick: int) -> list[Outgoing]:
        """Use the full period from the first round on, without quick retries for a join."""
        self._delay = self._period
        return super().start_round(tick)

    def _next_member(self) -> list[NodeId]:
        return []


class SeedsForgotten(AntiEntropy):
    """The first answer of any seed makes a node forget all its seeds, so a split at the start leaves two clusters."""

    __slots__ = ()

    def answered(self) -> None:
        """Forget the seeds."""
        super().answered()
        self._seeds = ()

    def _missing_seeds(self) -> list[NodeId]:
        return list(self._seeds)


class JoinsOnly(SwimNode):
    """Part of `StateNeverCompared`: a node ignores digests, takes a member list unchanged, and passes all names on."""

    def _compare(self, request: JoinRequest, out: list[Output]) -> None:
        self._outbox.join_response(request.sender, out)

    def _merge_member(self, record: Record, source: NodeId, out: list[Output]) -> None:
        del source
        self._apply(*record, "join-response", out)

    def _absorb(self, names: Iterable[NameEntry], metadata: Iterable[MetadataEntry], *, gossip: bool) -> None:
        del gossip
        super()._absorb(names, metadata, gossip=True)


# --- names and metadata -----------------------------------------------------------------------------------------------


class FalseDeathErasesNames(Registry):
    """A false death deletes the names of a node permanently."""

    __slots__ = ()

    def _correct(self, entry: NameEntry) -> None:
        """Accept a tombstone for one of this node's names, instead of registering the name again."""

    def _resolves(self, entry: NameEntry) -> bool:
        return not entry.tombstone


class DeathWritesTombstones(SwimNode):
    """A node writes tombstones for the names of a peer that it holds Dead, and deletes its metadata.

    A node that was cut off then deletes the names of healthy peers everywhere, until their owners
    register them again.
    """

    def _on_member_changed(
        self,
        peer: NodeId,
        before: MemberState | None,
        member: Member,
        reason: Reason,
        out: list[Output],
        *,
        gossip: bool = True,
    ) -> None:
        super()._on_member_changed(peer, before, member, reason, out, gossip=gossip)
        registry = self._names.registry
        metadata = self._names.metadata
        if member.state is MemberState.DEAD:
            for entry in list(registry.entries()):
                if entry.node == peer and not entry.tombstone:
                    registry.write(entry.name, entry.actor_addr, peer, tombstone=True)
            metadata.known.pop(peer, None)
            metadata.pending.pop(peer, None)

    def _answer_claim(self, claim: Record, source: NodeId, out: list[Output]) -> None:
        """After a refutation, gossip this node's metadata again, since its peers may have deleted it."""
        before = self.members.self_incarnation
        super()._answer_claim(claim, source, out)
        if self.members.self_incarnation > before and self._id in self._names.metadata.known:
            self._names.metadata.queue(self._id)

    def handle(self, message: Message, now_ns: int) -> Sequence[Output]:
        """Also answer an owner's entries with the tombstones that outrank them, so that it registers them again."""
        if not isinstance(message, RegistryGossip):
            return super().handle(message, now_ns)
        tombstones = {entry.name: entry for entry in self._names.registry.entries() if entry.tombstone}
        outranking = []
        for entry in message.entries:
            tombstone = tombstones.get(entry.name)
            if entry.node == message.sender and tombstone is not None and rank(entry) < rank(tombstone):
                outranking.append(tombstone)
        replies = [Outgoing(message.sender, reply) for reply in self._names.pack(outranking)]
        return [*super().handle(message, now_ns), *replies]


class NameDiesWithOneOwner(Registry):
    """A name disappears with one of its owners although another node registers it too."""

    __slots__ = ()

    def _key(self, name: str, owner: NodeId) -> tuple[str, bytes]:
        """Ignore the owner, so that all registrations of a name share one entry."""
        del owner
        return name, b""

    def unregister(self, name: str) -> NameEntry | None:
        """Keep the entry of a later owner."""
        known = self.known.get((name, b""))
        if known is not None and known.node != self._members.self_id:
            self._own_names.pop(name, None)
        return super().unregister(name)


class OldMetadataWins(Metadata):
    """A restarted node begins with generation 1 again, so the others keep the metadata of its earlier process."""

    __slots__ = ()

    def _correct(self, entry: MetadataEntry) -> None:
        """Adopt the metadata of an earlier process, instead of overriding it."""
        if entry.generation > (self.version(entry.node) or 0):
            self.known[entry.node] = entry
            self.queue(entry.node)


class NamesSentAgain(SwimNode):
    """Each change of a member to Alive makes every node send all names and metadata again."""

    def _on_member_changed(
        self,
        peer: NodeId,
        before: MemberState | None,
        member: Member,
        reason: Reason,
        out: list[Output],
        *,
        gossip: bool = True,
    ) -> None:
        super()._on_member_changed(peer, before, member, reason, out, gossip=gossip)
        if member.state is MemberState.ALIVE:
            for key in self._names.registry.known:
                self._names.registry.queue(key)
            for node in self._names.metadata.known:
                self._names.metadata.queue(node)


class NamesDelayProbes(Outbox):
    """Names follow each Ping and Ack in a message of their own, so a slow node falls behind and is declared Dead."""

    __slots__ = ()

    def _send_probe(self, to: NodeId, probe: Any, out: list[Output]) -> None:
        out.append(Outgoing(to, probe))
        out.extend([Outgoing(to, message) for message in self._names.pack(self._names.registry.take(UNBOUNDED))])


class CombinedPiggyback(Names):
    """Each message carries names and metadata inside its gossip, without a size limit."""

    __slots__ = ()

    pushes_withdrawals = False

    def wrap(self, membership: bytes) -> bytes:
        """Add the oldest pending names and metadata to the membership."""
        names = self.registry
        metadata = self.metadata
        keys = list(names.pending)[:NAMES_PER_MESSAGE]
        nodes = list(metadata.pending)[:METADATA_PER_MESSAGE]
        return pack_combined(
            membership,
            take_pending(keys, names.pending, names.known, UNBOUNDED, name_json),
            take_pending(nodes, metadata.pending, metadata.known, UNBOUNDED, metadata_json),
        )

    def attach(self, probe: Ping | Ack) -> Ping | Ack:
        """Add nothing beside the gossip."""
        return probe

    def everything(self) -> list[RegistryGossip | MetadataGossip]:
        """Return no separate messages."""
        return []
