"""Model rules for how a node spreads names and metadata.

These *entries* travel in two ways. A new entry rides on a limited number of Pings and Acks, which
is its *budget*. Entries are also *pushed* in messages of their own (RegistryGossip and
MetadataGossip) when a node answers a JoinRequest, or withdraws its names as it leaves. The node
chooses the order of the entries, and how it divides them into messages.

For example, after `Register("db")` the node holds a new entry. Until its budget is spent, every Ping
or Ack with room must carry some entry. After `MAX_BUDGETS` times the budget, none may carry "db".

A *step* is one input of the node with its outputs, and a *probe* here is a Ping or Ack. `report`
raises, unless the rule is switched off.
"""

from collections import Counter

from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, JoinRequest, MetadataGossip, NameEntry, Ping, RegistryGossip
from simharness.systems.swim.model.exchange_rules import Exchange, ExchangeRule
from simharness.systems.swim.model.gossip import gossip_of
from simharness.systems.swim.model.gossip_rules import MAX_BUDGETS, Congestion, GossipRule, Receiver, budget
from simharness.systems.swim.model.holdings import Entry, Holdings, Key, key_of
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, leaves
from simharness.systems.swim.names import _TRANSMITS, PACKET_BYTES
from simharness.systems.swim.operations import Farewell
from simharness.systems.swim.wire import RECORDS_BASE, encoded_size, metadata_json, name_json


class NameRule(Rule):
    """The rules of the names and metadata that a node sends."""

    ONLY_NEWS_IS_PASSED_ON = (
        "A new name or metadata goes into at most four times its budget of probes; "
        "the state that a node gets as it joins, into none."
    )
    PROBES_CARRY_THE_NEWS = "A Ping or Ack with room has a name or metadata, as long as one has not used up its budget."
    NAMES_FIT_THE_PACKET = "Names and metadata do not make a Ping or Ack longer than the packet size."
    LEAVING_PUSHES_WITHDRAWALS = (
        "A node that leaves or ends sends the tombstones of its names to each member that is not Dead; "
        "apart from that, names and metadata have messages of their own only in answer to a JoinRequest."
    )


class NameRules(Rules):
    """Compares the entries that a node sends with those that it stores.

    This group drives three helpers, and relies on them as follows:

    - `Holdings` mirrors the stored entries, one per `Key` (owner and name). Its `step` must run
      first. It replaces the dict `entries`, and lists the newly stored ones in `changed`.
    - `Exchange` checks when the node sends its full state. This class checks the entries in it.
    - `Congestion` forbids gossip after a full send queue, and leaves it optional until `is_over`.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._holdings = Holdings(start)
        self._exchange = Exchange(start, self._holdings)
        self._congestion = Congestion(start.config.max_piggyback)
        self._has_left = False
        # How many more Pings and Acks must, and may, carry each entry.
        self._required_sends = Counter[Key]()
        self._allowed_sends = Counter[Key]()
        self._largest_entry_bytes = 0
        for entry in self._holdings.entries.values():
            self._grant_budget(entry, 1 + len(start.members), is_pushed=False)

    def step(self, step: Step) -> None:
        """Check one step."""
        received = step.input
        holdings = self._holdings
        entries_before = holdings.entries
        holdings.step(step)
        self._congestion.follow(step)
        # A step does not show whether the opinion of these peers changed before or after a send.
        changing = [event.peer for event in step.events if isinstance(event, Transition)]
        living = [peer for peer in holdings.living() if peer not in changing] if holdings.changed else []
        for entry in holdings.changed:
            is_pushed = isinstance(received, RegistryGossip | MetadataGossip) and entry in received.entries
            self._grant_budget(entry, 1 + len(living), is_pushed=is_pushed)

        self._check_exchange_and_pushes(step, living)

        for to, probe in step.sent:
            if not isinstance(probe, Ping | Ack):
                continue
            if isinstance(probe, Ack):
                receiver = Receiver.NOT_DEAD  # only Pings withhold gossip from Dead members
            elif to in changing:
                receiver = Receiver.UNCERTAIN
            else:
                receiver = Receiver.DEAD if holdings.is_dead.get(to) else Receiver.NOT_DEAD
            gossip = gossip_of(probe)
            carried: list[Entry] = [*gossip.metadata, *gossip.names]
            if carried:
                self._check_carried(probe, carried, entries_before, receiver)
            elif receiver is Receiver.NOT_DEAD and self._congestion.is_over and self._has_room(probe):
                self._check_nothing_is_due(probe, entries_before)

    def _check_exchange_and_pushes(self, step: Step, living: list[NodeId]) -> None:
        """Check the two reasons for a push: withdrawals for the `living` peers, or a JoinRequest."""
        received = step.input
        holdings = self._holdings
        self._has_left = self._has_left or leaves(self.start, step)
        if not isinstance(received, JoinRequest):
            self._exchange.step(step)
            withdrawn = holdings.changed if isinstance(received, Farewell) or leaves(self.start, step) else []
            self._check_pushed(step, living, withdrawn, NameRule.LEAVING_PUSHES_WITHDRAWALS)
        elif self._exchange.check_answer(step, received, has_left=self._has_left):
            self._check_pushed(step, [received.sender], list(holdings.entries.values()), ExchangeRule.STATE_IS_COMPLETE)

    def _grant_budget(self, entry: Entry, cluster_size: int, *, is_pushed: bool) -> None:
        """Set how often a newly stored entry must and may be passed on."""
        key = key_of(entry)
        # A pushed entry need not be passed on, because pushes bring it to the other nodes too.
        self._required_sends[key] = 0 if is_pushed else budget(_TRANSMITS, cluster_size)
        # The cluster already knows the state that a node receives as it joins.
        is_initial_state = is_pushed and self._exchange.joining
        if not is_initial_state or entry.node == self.start.node:
            max_cluster_size = 1 + len(self._holdings.is_dead)
            self._allowed_sends[key] = MAX_BUDGETS * budget(_TRANSMITS, max_cluster_size)
        encoded = name_json(entry) if isinstance(entry, NameEntry) else metadata_json(entry)
        self._largest_entry_bytes = max(self._largest_entry_bytes, len(encoded))

    def _check_pushed(self, step: Step, receivers: list[NodeId], due: list[Entry], rule: Rule) -> None:
        """Check that each of `receivers`, and any other peer that got a push, got exactly the `due` entries."""
        pushed = {peer: Counter[Entry]() for peer in receivers if due}
        for to, message in step.sent:
            if isinstance(message, RegistryGossip | MetadataGossip):
                pushed.setdefault(to, Counter()).update(message.entries)
        for peer, seen in pushed.items():
            missing = list(Counter(due) - seen)
            surplus = list(seen - Counter(due))
            if missing or surplus:
                difference = f"missing {self.show(missing)}, surplus {self.show(surplus)}"
                self.report(rule, f"{len(due)} entries to {self.show(peer)}", difference)

    def _check_carried(
        self, probe: Ping | Ack, carried: list[Entry], entries_before: dict[Key, Entry], receiver: Receiver
    ) -> None:
        """Check that a probe may carry these entries, and charge them to their budgets.

        The probe may predate this step's changes, so the versions in `entries_before` are valid too.
        """
        holdings = self._holdings
        size = encoded_size(probe)
        if receiver is Receiver.DEAD:
            self.report(GossipRule.NO_GOSSIP_FOR_THE_DEAD, "no names or metadata", self.show(probe))
        if self._congestion.stops_gossip:
            self.report(GossipRule.CONGESTION_STOPS_GOSSIP, "no names or metadata", self.show(probe))
        if size > PACKET_BYTES:
            self.report(NameRule.NAMES_FIT_THE_PACKET, f"at most {PACKET_BYTES} bytes", f"{size} in {self.show(probe)}")
        for entry in carried:
            key = key_of(entry)
            self._congestion.has_resumed = True
            if self._allowed_sends[key] <= 0 or entry not in (holdings.entries.get(key), entries_before.get(key)):
                expected = f"no further probe with {self.show(entry)}"
                self.report(NameRule.ONLY_NEWS_IS_PASSED_ON, expected, self.show(probe), [holdings.causes.get(key)])
            self._allowed_sends[key] -= 1
            self._required_sends[key] -= 1

    def _has_room(self, probe: Ping | Ack) -> bool:
        max_bytes = min(self.start.config.max_message_bytes or PACKET_BYTES, PACKET_BYTES)
        # The node need not pack tightly, so a probe has room only if two entries would fit.
        return max_bytes - encoded_size(probe) - RECORDS_BASE > 2 * self._largest_entry_bytes

    def _check_nothing_is_due(self, probe: Ping | Ack, entries_before: dict[Key, Entry]) -> None:
        """Check that no entry has budget left, given that a probe with room carried none.

        Entries that this step stored are exempt, because the probe may have been built earlier.
        """
        holdings = self._holdings
        rule = NameRule.PROBES_CARRY_THE_NEWS if self._congestion.has_resumed else GossipRule.CONGESTION_STOPS_GOSSIP
        for key, count in self._required_sends.items():
            if count <= 0 or key not in entries_before:
                continue
            entry = entries_before[key]
            was_replaced = holdings.entries.get(key, entry) != entry
            if not was_replaced:
                expected = f"{self.show(entry)} in {count} more probes"
                self.report(rule, expected, self.show(probe), [holdings.causes.get(key)])
