"""The gossip queue. It selects the updates of the next message and counts how often each is sent (reference: lambda log2 n)."""

from typing import Final

import msgspec

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.wire import nested_cost, update_json

UNBOUNDED: Final = 1 << 60
"""Free bytes in a message without a byte limit."""


def transmit_budget(multiplier: int, cluster_size: int) -> int:
    """Return how many messages carry one update: multiplier x max(1, ceil(log2 n)), for n >= 2."""
    return multiplier * (max(cluster_size, 2) - 1).bit_length()


class Update(msgspec.Struct, gc=False):
    """A queued update, and the number of messages that still carry it."""

    node: NodeId
    state: MemberState
    incarnation: int
    accuser: NodeId | None
    remaining: int
    text: bytes
    cost: int


def _priority(entry: Update) -> int:
    return -entry.state


class GossipQueue:
    """Updates in the order in which they are sent: Dead, then Suspect, then Alive, and older ones first.

    One per node and accuser.
    """

    __slots__ = ("_entries", "_multiplier", "_order", "_seconds", "taken")

    def __init__(self, multiplier: int) -> None:
        self._multiplier = multiplier
        self._entries: dict[NodeId, Update] = {}
        self._seconds: dict[
            tuple[NodeId, NodeId | None], Update
        ] = {}  # further accusations of a peer that already has an entry
        self._order: list[Update] = []
        self.taken: list[Update] = []
        """The updates that the latest `take` returned, for `give_back`."""

    def __len__(self) -> int:
        return len(self._order)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._entries

    def enqueue(
        self,
        node: NodeId,
        state: MemberState,
        incarnation: int,
        cluster_size: int,
        accuser: NodeId | None = None,
    ) -> None:
        """Queue an update. It replaces the queued one, with a full budget, only if it is strictly newer or stronger.

        With Lifeguard, a queued accusation by another accuser is kept, and this one is added.
        """
        entry, claim = self._entries.get(node), (incarnation, state)
        held = (-1, state) if entry is None else (entry.incarnation, entry.state)
        beside = False
        if entry is not None and claim <= held:
            beside = claim == held and accuser not in (None, entry.accuser) and (node, accuser) not in self._seconds
            if not beside:
                return
        text = update_json(node, state, incarnation, accuser)
        budget, cost = transmit_budget(self._multiplier, cluster_size), nested_cost(text)
        if entry is not None and not beside:
            entry.state, entry.incarnation, entry.accuser = state, incarnation, accuser
            entry.remaining, entry.text, entry.cost = budget, text, cost
            if self._seconds:
                self._forget_seconds(node, entry)
            return
        added = Update(node, state, incarnation, accuser, budget, text, cost)
        self._order.append(added)
        if beside:
            self._seconds[node, accuser] = added
        else:
            self._entries[node] = added

    def take(
        self, limit: int, room: int = UNBOUNDED, first: tuple[NodeId, ...] = (), without: NodeId | None = None
    ) -> list[bytes]:
        """Return up to `limit` updates as JSON texts that fit into `room` bytes. Each one loses one message of its budget.

        Updates about the nodes in `first` come first, in their order. Updates about `without` stay in the queue.
        """
        order = self._order
        if len(order) > 1:
            order.sort(key=_priority)  # a stable sort, and the queue keeps the order
        ranked = [self._entries[node] for node in first if node in self._entries]
        ranked = [*ranked, *(entry for entry in order if entry.node not in first)] if ranked else order
        if without in self._entries:
            ranked = [entry for entry in ranked if entry.node != without]
        taken = self.taken = []
        for entry in ranked[:limit]:
            room -= entry.cost
            if room < 0:
                break
            taken.append(entry)
            entry.remaining -= 1
        if any(not entry.remaining for entry in taken):
            for entry in taken:
                if entry.remaining == 0:
                    self._drop(entry)
            self._order = [entry for entry in order if entry.remaining]
        return [entry.text for entry in taken]

    def give_back(self, entries: list[Update]) -> None:
        """Give each of these entries one message of its budget back, because the message that carried them was not sent."""
        for entry in entries:
            if entry.remaining:
                entry.remaining += 1
            elif entry.node not in self._entries:
                entry.remaining = 1
                self._entries[entry.node] = entry
                self._order.append(entry)

    def _drop(self, entry: Update) -> None:
        """Remove an entry whose budget is used up. A further accusation of the same peer then takes its place."""
        node = entry.node
        if self._entries[node] is not entry:
            del self._seconds[node, entry.accuser]
            return
        further = next((key for key in self._seconds if key[0] == node), None)
        if further is None:
            del self._entries[node]
        else:
            self._entries[node] = self._seconds.pop(further)

    def _forget_seconds(self, node: NodeId, kept: Update) -> None:
        self._order = [entry for entry in self._order if entry.node != node or entry is kept]
        self._seconds = {key: entry for key, entry in self._seconds.items() if key[0] != node}
