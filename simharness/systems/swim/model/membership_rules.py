"""Model rules for membership: which claim wins, which is verified first, and when a node refutes.

A *claim* says that a member is Alive, Suspect or Dead at some incarnation. A node's *opinion* of a
peer is the strongest claim that it has accepted. A *rumour* is a second-hand claim against a peer,
which the node may have to *hold* back until its own probes confirm it. A node *refutes* a claim
against itself by raising its incarnation.

For each step, the model works out which changes the input requires, and crosses them off the list
of changes that the node reported. A change that is missing or left over breaks a rule. Each change
is also passed to `gossip_rules.py`, which checks that the node spreads it.

Claims are ranked by `strength`: first by incarnation, then Alive < Suspect < Dead. For example,
suppose that the opinion is Alive(b, 2), and a Ping from c carries one of these claims:

- Suspect(b, 1) is weaker, so nothing may change.
- Suspect(b, 2) requires a `Transition` event, unless b answered recently. In that case it is held.
- Dead(b, 2) is always held. An Ack from b then *disproves* it, and the node must drop it.

A *step* is one input of the node, with the events and messages that it caused. `report` raises,
unless the rule is switched off, so the code after it must cope with what the node actually did.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from simharness.systems.swim.config import MAX_INCARNATION
from simharness.systems.swim.diagnostics import (
    GossipReceived,
    IncarnationBumped,
    InputRefused,
    ProbeSent,
    ProbeTimedOut,
    Reason,
    Transition,
)
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import STATE_NAMES, MemberState
from simharness.systems.swim.messages import Ack, IndirectAck, JoinRequest, JoinResponse, Ping, Record
from simharness.systems.swim.model.gossip import Claim, gossip_of, piggyback_error
from simharness.systems.swim.model.gossip_rules import Carrier, PendingGossip, Receiver, strength
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, Tick, leaves
from simharness.systems.swim.model.suspicions import SuspicionRule


class ClaimRule(Rule):
    """The rules of the claims that a node receives, and of its opinions."""

    STRONGER_CLAIM_WINS = (
        "A claim changes an opinion if and only if its incarnation is higher, or is the same with a worse state."
    )
    CHANGE_HAS_A_CAUSE = (
        "An opinion changes only by a claim, a first contact, a failed probe or the end of a suspicion."
    )
    FIRST_CONTACT_ADDS_MEMBER = "A Ping or JoinRequest of an unknown node makes it Alive."
    RUMOUR_IS_VERIFIED_FIRST = (
        "A reported death is held back, and so is a suspicion of a peer that answered within the suspicion timeout."
    )
    HELD_SUSPICION_EXPIRES = (
        "A held suspicion is believed within a probe interval once the last answer is a suspicion timeout old."
    )
    ANSWER_DROPS_HELD_CLAIM = "An answer of a peer drops the held claim against it."
    ACCUSATION_IS_REFUTED = (
        "A node that has not left answers a claim against itself with a higher incarnation, "
        "unless the claim is outdated."
    )
    MALFORMED_CLAIM_IS_REFUSED = (
        "A node refuses gossip that it cannot decode, claims that cannot be refuted, and nothing else."
    )
    GOSSIP_IS_REPORTED = "A node reports the source and the size of the gossip that it receives."
    JOIN_RESPONSE_LISTS_ALL = (
        "The parts of a JoinResponse list each opinion once, and each ends with the sender as Alive."
    )


ALIVE: Final = MemberState.ALIVE
SUSPECT: Final = MemberState.SUSPECT
DEAD: Final = MemberState.DEAD

_Change = Transition | IncarnationBumped | InputRefused


class _UnexplainedChanges(list[_Change]):
    """The changes that the node reported in one step, in order, minus those already accounted for."""

    def transition_of(self, peer: NodeId) -> Transition | None:
        return next((change for change in self if isinstance(change, Transition) and change.peer == peer), None)

    def refusal_of(self, peer: NodeId) -> InputRefused | None:
        return next((change for change in self if isinstance(change, InputRefused) and change.peer == peer), None)

    def incarnation_bump(self) -> IncarnationBumped | None:
        return next((change for change in self if isinstance(change, IncarnationBumped)), None)


class _Accusation(Enum):
    """What an accusation adds to the known ones."""

    NEW = auto()
    REPEATED = auto()
    IGNORED = auto()  # it is outdated, or there are enough accusers


class _Accused(NamedTuple):
    incarnation: int = 0
    accusers: tuple[NodeId, ...] = ()


class _Accusers:
    """For each peer, the nodes whose probes of it failed, at its highest accused incarnation.

    Only the Lifeguard extension names accusers. It gossips one Suspect claim per accuser, because
    independent confirmations shorten the suspicion timeout.
    """

    def __init__(self) -> None:
        self._by_peer: dict[NodeId, _Accused] = {}

    def add(self, claim: Record, accuser: NodeId, *, limit: int) -> _Accusation:
        """Count an accuser, keeping at most `limit`. A higher incarnation starts a new count."""
        known = self._by_peer.get(claim.node, _Accused())
        if claim.incarnation < known.incarnation:
            return _Accusation.IGNORED
        accusers = known.accusers if claim.incarnation == known.incarnation else ()
        if accuser in accusers:
            return _Accusation.REPEATED
        if len(accusers) >= limit:
            return _Accusation.IGNORED
        self._by_peer[claim.node] = _Accused(claim.incarnation, (*accusers, accuser))
        return _Accusation.NEW

    def forget_if_settled(self, opinion: Record) -> None:
        """Forget a peer's accusers once it is Alive or Dead at the accused incarnation or a later one."""
        known = self._by_peer.get(opinion.node)
        if known is not None and opinion.state is not SUSPECT and opinion.incarnation >= known.incarnation:
            del self._by_peer[opinion.node]

    def supporting(self, opinion: Record) -> tuple[NodeId, ...]:
        """Return the accusers of the peer at exactly the opinion's incarnation."""
        known = self._by_peer.get(opinion.node, _Accused())
        return known.accusers if known.incarnation == opinion.incarnation else ()


class MembershipRules(Rules):
    """Derives one process's opinions from its inputs, and compares them with the changes it reports.

    The timing of failed probes and expired suspicions is trusted here; `probes.py` and
    `suspicions.py` check it. Opinions change only in `_adopt`, which follows the node even after a
    violation, so that the other rules still work when one is switched off.

    A rumour enters `_held` only in `_receive_claim`. It leaves in one of three ways:

    - It is accepted, after a timeout or a failed probe (`_expect_held_merge`).
    - The peer answers (`_receive_answer`).
    - The node adopts an opinion that is at least as strong (`_adopt`).

    `_causes` and `_forbidding_rules` never decide whether a change is wrong. They only select the
    steps and the rule that its report names.
    """

    _step: Step

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._id = start.node
        self._config = start.config
        self._opinions = {peer: Record(peer, ALIVE, incarnation) for peer, incarnation in start.members}
        self._incarnation = start.incarnation
        self._gossip = PendingGossip(start)
        self._accusers = _Accusers()
        self._has_left = False

        # By peer:
        self._held: dict[NodeId, Record] = {}  # the strongest rumour that awaits verification
        self._disproved: dict[NodeId, Record] = {}  # the last held rumour that an Ack disproved
        self._answered_at: dict[NodeId, int] = {}  # the tick of the last direct or relayed Ack
        self._causes: dict[NodeId, Step] = {}  # the last step with a claim or an Ack, for reports

        # By sequence number: the target's incarnation when the Ping was sent.
        self._probed_incarnations: dict[int, int] = {}

        # For the current step only:
        self._unexplained = _UnexplainedChanges()
        self._forbidding_rules: dict[NodeId, Rule] = {}  # the rule to report if this peer's state changes

    def step(self, step: Step) -> None:
        """Check the changes of opinion in one step, and then its messages."""
        self._step = step
        self._forbidding_rules = {}
        self._unexplained = _UnexplainedChanges([event for event in step.events if isinstance(event, _Change)])
        # Note the claims against each receiver now, before this step changes them.
        carriers = [
            (to, message, self._claims_against(to)) for to, message in step.sent if isinstance(message, Carrier)
        ]
        self._gossip.step(step)

        # Cross off the changes that have a cause, and report the rest.
        if leaves(self.start, step):
            self._has_left = True
            self._spread(Record(self._id, DEAD, self._incarnation))
        if isinstance(step.input, Tick):
            self._expire_suspicions()
        self._receive(step.input)
        self._follow_probes()
        while self._unexplained:
            self._reject(self._unexplained[0])

        # Messages come last, because they may carry the news of this step.
        for to, message, before in carriers:
            self._check_gossip(to, message, before)
        self._check_join_response()

    # --- ticks ------------------------------------------------------------------------------------------------------

    def _expire_suspicions(self) -> None:
        """Expect held suspicions to be accepted, within a probe interval, once the peer's last Ack is too old."""
        for peer, claim in list(self._held.items()):
            if claim.state is SUSPECT and not self._answered_recently(peer):
                delay = self._step.tick - self._answered_at[peer] - self._config.suspicion_timeout
                if self._unexplained.transition_of(peer) or delay >= self._config.probe_interval:
                    self._expect_held_merge(peer, ClaimRule.HELD_SUSPICION_EXPIRES)

    def _follow_probes(self) -> None:
        """Account for the changes that failed probes and expired suspicion timers cause."""
        for event in self._step.events:
            if isinstance(event, ProbeSent):
                self._probed_incarnations.setdefault(event.sequence, self._highest_incarnation(event.target))
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "indirect":
                self._probe_failed(event)
            elif isinstance(event, Transition) and event in self._unexplained and isinstance(self._step.input, Tick):
                self._explain_timer_expiry(event)

    def _explain_timer_expiry(self, change: Transition) -> None:
        """Accept a death during a tick if the peer was Suspect, or if a rumour of its death was held."""
        held = self._held.get(change.peer)
        opinion = self._opinions.get(change.peer)
        if change.reason == "suspicion-timeout" and opinion is not None and opinion.state is SUSPECT:
            self._expect_merge(opinion._replace(state=DEAD), "suspicion-timeout", ClaimRule.CHANGE_HAS_A_CAUSE)
        elif held is not None and held.state is DEAD:
            self._expect_held_merge(change.peer, ClaimRule.RUMOUR_IS_VERIFIED_FIRST)

    def _probe_failed(self, probe: ProbeTimedOut) -> None:
        """Expect the target to become Suspect, unless it has raised its incarnation since the Ping."""
        peer = probe.target
        probed_incarnation = self._probed_incarnations.get(probe.sequence, 0)
        if peer not in self._opinions or self._highest_incarnation(peer) > probed_incarnation:
            self._forbidding_rules[peer] = SuspicionRule.FAILED_PROBE_SUSPECTS
            return
        if peer in self._held and self._held[peer].state is SUSPECT:
            self._expect_held_merge(peer, SuspicionRule.FAILED_PROBE_SUSPECTS)
        opinion = self._opinions[peer]
        is_new_accuser = self._count_accusation(opinion, self._id)
        if opinion.state is ALIVE and opinion.incarnation < MAX_INCARNATION:
            self._expect_merge(opinion._replace(state=SUSPECT), "probe-timeout", SuspicionRule.FAILED_PROBE_SUSPECTS)
        elif is_new_accuser and opinion.state is SUSPECT:
            self._spread(opinion, self._id)

    # --- messages ---------------------------------------------------------------------------------------------------

    def _receive(self, message: object) -> None:
        """Expect the changes that a message causes.

        A first contact counts as Alive at incarnation 0. That is the weakest possible claim, so it
        adds an unknown peer but never changes a known one.
        """
        if isinstance(message, Carrier):
            source = message.target if isinstance(message, IndirectAck) else message.sender
            self._receive_gossip(message, source)
            if isinstance(message, Ping):
                self._expect_merge(
                    Record(source, ALIVE, 0), "ping-received", ClaimRule.FIRST_CONTACT_ADDS_MEMBER, is_news=False
                )
            elif isinstance(message, Ack | IndirectAck):
                self._receive_answer(source)
        elif isinstance(message, JoinRequest):
            self._expect_merge(Record(message.sender, ALIVE, 0), "join-request", ClaimRule.FIRST_CONTACT_ADDS_MEMBER)
        elif isinstance(message, JoinResponse):
            for claim in message.members:
                # The last record of a JoinResponse identifies its sender.
                self._receive_listed_member(claim, message.members[-1].node)

    def _receive_answer(self, peer: NodeId) -> None:
        """Note a direct or relayed Ack, which disproves any held rumour about the peer."""
        self._answered_at[peer] = self._step.tick
        self._causes[peer] = self._step
        if peer in self._held:
            self._disproved[peer] = self._held.pop(peer)

    def _receive_gossip(self, message: Carrier, source: NodeId) -> None:
        if piggyback_error(message):
            self._expect_refusal(source)
            return
        updates = gossip_of(message).claims
        reports = [event for event in self._step.events if isinstance(event, GossipReceived)]
        expected = [GossipReceived(source, len(message.piggyback), len(updates))] if message.piggyback else []
        # The deployed version wraps its claims in a JSON object, together with names and metadata.
        is_wrapped = message.piggyback.startswith(b"{")
        if reports != expected and not is_wrapped:
            self.report(ClaimRule.GOSSIP_IS_REPORTED, self.show(expected), self.show(reports))
        for node, state, incarnation, accuser in updates:
            claim = Record(node, state, incarnation)
            # A peer that announces its own death is leaving, which needs no verification. The gossip
            # in an IndirectAck, however, was written by the relay and not by `source`.
            is_leave = claim.node == source and claim.state is DEAD and not isinstance(message, IndirectAck)
            if self._validate_claim(claim, source):
                self._receive_claim(claim, accuser, source, is_rumour=not is_leave)

    def _receive_listed_member(self, claim: Record, source: NodeId) -> None:
        """Handle one record of a JoinResponse. A claim against a known member counts as a rumour."""
        if not self._validate_claim(claim, source):
            return
        if claim.state is not ALIVE and (claim.node == self._id or claim.node in self._opinions):
            self._receive_claim(claim, None, source, is_rumour=True)
        elif claim.node == self._id:  # an earlier process may have reached a higher incarnation
            self._incarnation = max(self._incarnation, claim.incarnation)
        else:
            self._expect_merge(claim, "join-response", ClaimRule.STRONGER_CLAIM_WINS, is_news=False)

    def _validate_claim(self, claim: Record, source: NodeId) -> bool:
        """Return whether a claim is valid. The node must refuse a claim that is too strong to be refuted."""
        if strength(claim) > (MAX_INCARNATION, ALIVE):
            self._expect_refusal(source)
            return False
        return True

    def _receive_claim(self, claim: Record, accuser: NodeId | None, source: NodeId, *, is_rumour: bool) -> None:
        """Expect a valid claim to be refuted, held back or merged."""
        peer = claim.node
        if peer == self._id:
            self._expect_refutation(claim, source)
            return
        is_new_accuser = claim.state is SUSPECT and self._count_accusation(claim, accuser)
        if is_rumour and self._needs_proof(claim):
            if peer not in self._held or strength(claim) > strength(self._held[peer]):
                self._held[peer] = claim
                self._causes[peer] = self._step
            self._forbidding_rules[peer] = ClaimRule.RUMOUR_IS_VERIFIED_FIRST
            return
        if is_new_accuser and claim == self._opinions.get(peer):
            self._spread(claim, accuser)
        self._expect_merge(claim, "gossip", ClaimRule.STRONGER_CLAIM_WINS)

    def _expect_refutation(self, claim: Record, source: NodeId) -> None:
        """Expect the node to answer a claim against itself. It may raise its incarnation further than needed."""
        if claim.state is ALIVE or self._has_left:
            return
        if claim.incarnation >= self._incarnation:
            bump = self._unexplained.incarnation_bump()
            after = max(claim.incarnation + 1, bump.after if bump else 0)
            expected = IncarnationBumped(self._incarnation, after, STATE_NAMES[claim.state], claim.incarnation, source)
            if bump != expected:
                self.report(
                    ClaimRule.ACCUSATION_IS_REFUTED, f"at least {self.show(expected)}", self.show(bump or "no change")
                )
            if bump is None:
                return
            self._adopt(bump)
        # The sender of an outdated claim has missed the refutation, so that is news again.
        self._spread(Record(self._id, ALIVE, self._incarnation))

    # --- opinions ---------------------------------------------------------------------------------------------------

    def _needs_proof(self, claim: Record) -> bool:
        """Return whether the node must hold a rumour back until it has verified it."""
        opinion = self._opinions.get(claim.node)
        if opinion is None or strength(claim) <= strength(opinion):
            return False
        if claim.state is SUSPECT:
            return opinion.state is ALIVE and self._answered_recently(claim.node)
        return claim.state is DEAD and opinion.state is not DEAD

    def _answered_recently(self, peer: NodeId) -> bool:
        return peer in self._answered_at and self._step.tick - self._answered_at[peer] < self._config.suspicion_timeout

    def _highest_incarnation(self, peer: NodeId) -> int:
        return max([claims[peer].incarnation for claims in (self._opinions, self._held) if peer in claims], default=0)

    def _count_accusation(self, claim: Record, accuser: NodeId | None) -> bool:
        """Record an accuser, and return whether the node must pass the accusation on.

        Only Lifeguard tracks accusers. It needs the first accuser and `confirmations` more.
        """
        lifeguard = self._config.lifeguard
        opinion = self._opinions.get(claim.node)
        if lifeguard is None or accuser is None or opinion is None:
            return False
        if claim.incarnation < opinion.incarnation:
            return False
        accusation = self._accusers.add(claim, accuser, limit=1 + lifeguard.confirmations)
        if accusation is _Accusation.REPEATED:
            self._gossip.repeat(Claim(*claim, accuser))
        return accusation is _Accusation.NEW

    def _expect_held_merge(self, peer: NodeId, rule: Rule) -> None:
        """Stop holding the rumour about a peer, and expect the node to accept it now."""
        self._expect_merge(self._held.pop(peer), "gossip", rule)

    def _expect_merge(self, claim: Record, reason: Reason, rule: Rule, *, is_news: bool = True) -> None:
        """Expect a transition exactly if the claim is stronger than the opinion. A missing one breaks `rule`."""
        opinion = self._opinions.get(claim.node)
        if opinion is not None and strength(claim) <= strength(opinion):
            self._forbidding_rules.setdefault(claim.node, ClaimRule.STRONGER_CLAIM_WINS)
            return
        prior = "Unknown" if opinion is None else STATE_NAMES[opinion.state]
        expected = Transition(claim.node, prior, STATE_NAMES[claim.state], reason, claim.incarnation)
        seen = self._unexplained.transition_of(claim.node)
        if seen != expected:
            if seen is not None:
                rule = self._forbidding_rules.get(claim.node, rule)
            self.report(rule, self.show(expected), self.show(seen or "no change"), [self._causes.get(claim.node)])
        if seen is not None:
            self._adopt(seen, is_news=is_news)

    def _adopt(self, change: _Change, *, is_news: bool = False) -> None:
        """Cross off a change and apply it to the model. The node may gossip it, and must if `is_news`."""
        self._unexplained.remove(change)
        if isinstance(change, IncarnationBumped):
            self._incarnation = change.after
        if not isinstance(change, Transition):
            return
        claim = _opinion_after(change)
        peer = claim.node
        self._opinions[peer] = claim
        self._causes[peer] = self._step
        if peer in self._held and strength(claim) >= strength(self._held[peer]):
            del self._held[peer]
        self._accusers.forget_if_settled(claim)
        accusers = self._accusers.supporting(claim)
        if accusers:
            for accuser in accusers:
                self._spread(claim, accuser, is_required=is_news)
        else:
            self._spread(claim, is_required=is_news)

    def _spread(self, claim: Record, accuser: NodeId | None = None, *, is_required: bool = True) -> None:
        """Tell the gossip rules about an update, with bounds on the cluster size that sets its budget.

        The node may or may not have counted the peers that join, die or return in this step.
        """
        changes = [event for event in self._step.events if isinstance(event, Transition)]
        unsure = {change.peer for change in changes if change.before in ("Unknown", "Dead") or change.after == "Dead"}
        living = [peer for peer, opinion in self._opinions.items() if opinion.state is not DEAD and peer not in unsure]
        self._gossip.spread(
            Claim(*claim, accuser),
            min_cluster_size=1 + len(living),
            max_cluster_size=1 + len(unsure.union(self._opinions)),
            is_required=is_required,
        )

    # --- what the node did ------------------------------------------------------------------------------------------

    def _expect_refusal(self, source: NodeId) -> None:
        refusal = self._unexplained.refusal_of(source)
        if refusal is not None:
            self._adopt(refusal)
        else:
            self.report(ClaimRule.MALFORMED_CLAIM_IS_REFUSED, f"a refusal of a claim from {self.show(source)}", "none")

    def _reject(self, change: _Change) -> None:
        """Report a change that no rule allows."""
        if isinstance(change, InputRefused):
            self.report(ClaimRule.MALFORMED_CLAIM_IS_REFUSED, "no refusal", self.show(change))
        elif isinstance(change, IncarnationBumped):
            self.report(ClaimRule.ACCUSATION_IS_REFUTED, "no new incarnation", self.show(change))
            self._spread(Record(self._id, ALIVE, change.after), is_required=False)
        else:
            peer = change.peer
            rule = ClaimRule.CHANGE_HAS_A_CAUSE
            if self._held.get(peer) == _opinion_after(change):
                rule = ClaimRule.HELD_SUSPICION_EXPIRES
            elif change.reason == "gossip" and self._disproved.get(peer) == _opinion_after(change):
                rule = ClaimRule.ANSWER_DROPS_HELD_CLAIM
            self.report(
                self._forbidding_rules.get(peer, rule), "no such change", self.show(change), [self._causes.get(peer)]
            )
        self._adopt(change)

    def _claims_against(self, peer: NodeId) -> list[Record]:
        """Return the opinion of a peer, unless it is Alive, followed by the held rumour, if any."""
        return [
            claims[peer]
            for claims in (self._opinions, self._held)
            if peer in claims and claims[peer].state is not ALIVE
        ]

    def _check_gossip(self, to: NodeId, message: Carrier, claims_before: list[Record]) -> None:
        """Work out what a message must and may say about its receiver, and apply the gossip rules.

        `claims_before` holds the claims against the receiver at the start of the step.
        """
        updates = gossip_of(message).claims
        opinion = self._opinions.get(to)
        receiver = Receiver.DEAD if opinion is not None and opinion.state is DEAD else Receiver.NOT_DEAD
        allowed = self._claims_against(to)
        required = None
        if allowed != claims_before and not isinstance(message, Ack):
            # The message may have been built before or after the change, so accept both.
            allowed += claims_before
            receiver = Receiver.UNCERTAIN
        elif isinstance(message, Ping) and allowed:
            required = allowed[-1]  # the held rumour if there is one, otherwise the opinion
        elif isinstance(message, Ack) and opinion in allowed:
            # An Ack may carry either the held rumour or the opinion.
            required = allowed[-1] if Claim(*allowed[-1]) in updates else opinion

        if self._has_left:
            own_death = Record(self._id, DEAD, self._incarnation)
            allowed.append(own_death)
            if isinstance(message, Ack):
                required = own_death

        disproved = self._disproved.get(to)
        if disproved is not None and opinion is not None:
            must_be_dropped = strength(disproved) > strength(opinion) and disproved not in allowed
            if must_be_dropped and Claim(*disproved) in updates:
                expected = f"no {self.show(disproved)}"
                self.report(ClaimRule.ANSWER_DROPS_HELD_CLAIM, expected, self.show(message), [self._causes[to]])
                # If that rule is switched off, the same claim must not break a gossip rule instead.
                allowed.append(disproved)
                required = None
        self._gossip.check(to, message, required=required, exempt=allowed, receiver=receiver)

    def _check_join_response(self) -> None:
        parts = [message.members for _, message in self._step.sent if isinstance(message, JoinResponse)]
        if not parts:
            return
        own_record = Record(self._id, ALIVE, self._incarnation)
        opinions = sorted(self._opinions.values())
        listed = sorted([record for part in parts for record in part[:-1]])
        all_end_with_sender = all(part[-1:] == (own_record,) for part in parts)
        if listed != opinions or not all_end_with_sender:
            expected = f"{self.show(opinions)}, and {self.show(own_record)} at the end of each part"
            self.report(ClaimRule.JOIN_RESPONSE_LISTS_ALL, expected, self.show(parts))


def _opinion_after(change: Transition) -> Record:
    return Record(change.peer, MemberState(STATE_NAMES.index(change.after)), change.incarnation)
