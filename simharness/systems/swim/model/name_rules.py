"""The rules of names and metadata. What a node holds shows in what it sends, and in how it resolves a name."""

from collections.abc import Iterable, Sequence
from typing import Final

import orjson

from simharness.systems.swim.diagnostics import ProbeAcked, Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import (
    Ack,
    JoinRequest,
    MetadataEntry,
    MetadataGossip,
    NameEntry,
    Ping,
    RegistryGossip,
)
from simharness.systems.swim.model.exchange_rules import Exchange, ExchangeRule
from simharness.systems.swim.model.gossip import gossip_of
from simharness.systems.swim.model.holdings import Entry, Holdings, as_json, fitting, key_of
from simharness.systems.swim.model.rules import Broken, Rule, Rules
from simharness.systems.swim.model.steps import FailedSend, Start, Step, Tick
from simharness.systems.swim.operations import Farewell, Leave, Register, SetMetadata, Unregister

_PACKET_BYTES: Final = 1_400
_COLLECT_TICKS: Final = 1_000


class NameRule(Rule):
    """The rules of names and metadata."""

    LATEST_OWNER_HAS_THE_NAME = (
        "A name resolves to its latest registration that is not withdrawn and whose owner is not Dead."
    )
    LATEST_NAME_ENTRY_WINS = (
        "Of the entries of another node for a name, a node holds the received one with the highest timestamp, "
        "then generation; in a tie, the tombstone."
    )
    LATEST_METADATA_WINS = "Of the metadata of another node, a node holds the first one of the highest generation."
    OWNER_WRITES_ITS_NAMES = (
        "A node writes an entry, later than all that it has seen, exactly when it registers or withdraws a name, "
        "or when an entry of its earlier process says something else."
    )
    OWNER_WRITES_ITS_METADATA = (
        "A node publishes its metadata with the next generation exactly when it is set, "
        "or when metadata of its earlier process would win."
    )
    ONLY_NEWS_IS_PASSED_ON = (
        "A new name or metadata goes into at most 3 x ceil(log2 n) probes; "
        "the state that a node gets as it joins, into none."
    )
    PROBES_CARRY_THE_NEWS = (
        "Each Ping and Ack has the new metadata, then the new names, that fit into 1,400 bytes, the least sent first; "
        "a Ping to a Dead peer has none, nor has any probe until the node has recovered from a congestion."
    )
    LEAVING_PUSHES_WITHDRAWALS = (
        "A node that leaves or ends sends the tombstones of its names to each member that is not Dead; "
        "apart from that, names and metadata have messages of their own only in answer to a JoinRequest."
    )


class NameRules(Rules):
    """Compares each name and each metadata that a node sends with what it must hold."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._held = Holdings(start)
        self._exchange = Exchange(start, self._held)
        self._leaves_at_ns = start.config.leave_at_ns
        self._left = False
        self._acks_to_recover = 0

    def step(self, step: Step) -> None:
        """Follow one step, in the order in which its parts take effect."""
        given, held = step.input, self._held
        held.current = step
        if not isinstance(given, JoinRequest):
            self._exchange.check_round(step)
        pushed = self._operate(step)
        changes = [event for event in step.events if isinstance(event, Transition)]
        # The sender of a Ping becomes a member after its gossip is merged, so it does not count for the budgets.
        self._follow([change for change in changes if change.reason != "ping-received"])
        gossip = gossip_of(given)
        is_news = not (self._exchange.joining and isinstance(given, RegistryGossip | MetadataGossip))
        received: tuple[Entry, ...] = (*gossip.names, *gossip.metadata)
        for entry in received:
            held.receive(entry, news=is_news)
        self._follow([change for change in changes if change.reason == "ping-received"])
        if isinstance(given, JoinRequest) and self._exchange.check_answer(step, given, left=self._left):
            self._check_pushed(step, {given.sender: list(held.entries.values())}, ExchangeRule.STATE_IS_COMPLETE)
        elif pushed or step.sent:
            self._check_pushed(step, pushed, NameRule.LEAVING_PUSHES_WITHDRAWALS)
        self._check_probes(step, changes)
        self._check_owners()
        if isinstance(given, Tick) and step.tick % _COLLECT_TICKS == 0:
            held.forget_old_tombstones()

    def _follow(self, changes: Iterable[Transition]) -> None:
        for change in changes:
            self._held.follow(change)

    def _operate(self, step: Step) -> dict[NodeId, list[Entry]]:
        """Follow an operation, or the configured leave. Return the tombstones that each member must get."""
        given, held = step.input, self._held
        if isinstance(given, Tick) and self._leaves_at_ns is not None and step.now_ns >= self._leaves_at_ns:
            # A time before the first tick was that of an earlier process.
            if given.gap_ns is not None or step.now_ns == self._leaves_at_ns:
                given = Leave()
            self._leaves_at_ns = None
        if isinstance(given, Register):
            held.register(given.name)
        elif isinstance(given, Unregister):
            held.withdraw([given.name])
        elif isinstance(given, SetMetadata):
            held.publish(given.relay_url, given.node_name)
        elif isinstance(given, Leave | Farewell):
            self._left = self._left or isinstance(given, Leave)
            tombstones: list[Entry] = [*held.withdraw()]
            return dict.fromkeys(held.living(), tombstones)
        return {}

    def _check_pushed(self, step: Step, due: dict[NodeId, list[Entry]], rule: Rule) -> None:
        """Check the messages that have only names or only metadata."""
        frames = [(to, message) for to, message in step.sent if isinstance(message, RegistryGossip | MetadataGossip)]
        for peer in dict.fromkeys([*due, *[to for to, _ in frames]]):
            messages = [message for to, message in frames if to == peer]
            seen: list[Entry] = [entry for message in messages for entry in message.entries]
            expected = due.get(peer, [])
            if expected:
                self._check_held(seen)
            if sorted(map(as_json, seen)) != sorted(map(as_json, expected)):
                missing = [entry for entry in expected if entry not in seen]
                surplus = [entry for entry in seen if seen.count(entry) > expected.count(entry)]
                difference = f"{len(seen)}; missing {self.show(missing)}, surplus {self.show(surplus)}"
                raise Broken(
                    rule, f"{len(expected)} entries to {self.show(peer)}", difference, self._causes(missing[:1])
                )
            for kind in (RegistryGossip, MetadataGossip):
                self._exchange.check_packing(kind, [one.entries for one in messages if isinstance(one, kind)])

    def _check_probes(self, step: Step, changes: Sequence[Transition]) -> None:
        held = self._held
        if isinstance(step.input, FailedSend) and step.input.queue_full:
            self._acks_to_recover = self.start.config.max_piggyback
        elif isinstance(step.input, Ack) and any(isinstance(event, ProbeAcked) for event in step.events):
            self._acks_to_recover = max(0, self._acks_to_recover - 1)
        for to, probe in step.sent:
            if not isinstance(probe, Ping | Ack):
                continue
            gossip = gossip_of(probe)
            seen: list[Entry] = [*gossip.metadata, *gossip.names]
            self._check_held(seen)
            for entry in seen:
                if key_of(entry) not in held.owed:
                    expected = f"no further probe with {self.show(entry)}"
                    raise Broken(NameRule.ONLY_NEWS_IS_PASSED_ON, expected, self.show(probe), self._causes([entry]))
            # Within one tick, the step does not show whether the Ping or the death of its receiver came first.
            maybe_alive = seen and isinstance(step.input, Tick) and any(change.peer == to for change in changes)
            is_bare = self._acks_to_recover or (isinstance(probe, Ping) and held.is_dead(to) and not maybe_alive)
            due = [] if is_bare else self._news(probe)
            if seen != due:
                causes = self._causes([entry for entry in due if entry not in seen][:1])
                raise Broken(NameRule.PROBES_CARRY_THE_NEWS, self.show(due), self.show(seen), causes)
            for key in map(key_of, seen):
                held.owed[key] -= 1
                if not held.owed[key]:
                    del held.owed[key]

    def _news(self, probe: Ping | Ack) -> list[Entry]:
        """Return the entries that belong into a probe."""
        held = self._held
        if not held.owed:
            return []
        bare = {"from": list(probe.sender), "sequence": probe.sequence, "piggyback": list(probe.piggyback)}
        limit = min(self.start.config.max_message_bytes or _PACKET_BYTES, _PACKET_BYTES)
        room = limit - len(orjson.dumps(bare)) - len(b',"names":[],"metadata":[]}')
        waiting = [held.entries[key] for key in sorted(held.owed, key=lambda key: -held.owed[key])]
        due: list[Entry] = []
        for kind in (MetadataEntry, NameEntry):
            candidates = [*due, *[entry for entry in waiting if isinstance(entry, kind)]]
            due = candidates[: fitting(candidates, room)]
        return due

    def _check_held(self, seen: Iterable[Entry]) -> None:
        """Check that each sent entry is the one that wins."""
        for entry in seen:
            winner = self._held.entries.get(key_of(entry))
            if entry == winner:
                continue
            is_own = entry.node == self.start.node
            if isinstance(entry, NameEntry):
                rule = NameRule.OWNER_WRITES_ITS_NAMES if is_own else NameRule.LATEST_NAME_ENTRY_WINS
            else:
                rule = NameRule.OWNER_WRITES_ITS_METADATA if is_own else NameRule.LATEST_METADATA_WINS
            raise Broken(rule, self.show(winner or "no such entry"), self.show(entry), self._causes([entry]))

    def _check_owners(self) -> None:
        """Ask the node for each name that the step has touched. No message shows which of several owners it chooses."""
        held = self._held
        names, held.unsettled = held.unsettled, {}
        for name in names:
            winner, seen = held.winner(name), self.start.resolve(name)
            if seen != (winner and winner.actor_addr):
                rivals = [entry for entry in held.names() if entry.name == name]
                expected = f"{name} at {self.show(winner.actor_addr if winner else 'no node')}, of {self.show(rivals)}"
                rule = NameRule.LATEST_OWNER_HAS_THE_NAME
                raise Broken(rule, expected, f"{name} at {self.show(seen or 'no node')}", self._causes(rivals))

    def _causes(self, entries: Iterable[Entry]) -> list[Step]:
        return [step for entry in entries for step in self._held.causes.get(key_of(entry), [])]


GROUPS: Final[tuple[type[Rules], ...]] = (NameRules,)
