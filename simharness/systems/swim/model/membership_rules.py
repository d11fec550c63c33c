"""Rules of membership: which claim wins, which is verified first, and how a node answers a claim about itself.

Each input has to cause exactly the changes that these rules name, in any order. Each change is news for `gossip_rules.py`.
"""

from typing import Final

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
from simharness.systems.swim.model.gossip import Claim, flaw_of, gossip_of
from simharness.systems.swim.model.gossip_rules import Carrier, PendingGossip, strength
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


ALIVE, SUSPECT, DEAD = MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD

_Change = Transition | IncarnationBumped | InputRefused


class MembershipRules(Rules):
    """The opinions of one process, as they follow from its inputs. When probes and suspicions time out is taken as given."""

    _step: Step

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._id, self._config = start.node, start.config
        self._opinions = {peer: Record(peer, ALIVE, number) for peer, number in start.members}
        self._incarnation = start.incarnation
        self._gossip = PendingGossip(start)
        self._held: dict[NodeId, Record] = {}
        self._disproved: dict[NodeId, Record] = {}
        self._answered_at: dict[NodeId, int] = {}
        self._accusers: dict[NodeId, tuple[int, list[NodeId]]] = {}  # with the incarnation that they accuse
        self._probed_at: dict[int, int] = {}  # by sequence: the incarnation of the target when the Ping was sent
        self._causes: dict[NodeId, Step] = {}  # the latest step with a claim about each peer, or an answer of it
        self._has_left = False
        self._changes: list[_Change] = []  # those of this step that no rule has explained yet
        self._ignored: dict[NodeId, Rule] = {}  # why a claim of this step must change nothing

    def step(self, step: Step) -> None:
        """Check the changes of opinion in one step, and then its messages."""
        self._step, self._ignored = step, {}
        self._changes = [event for event in step.events if isinstance(event, _Change)]
        carriers = [(to, message, self._against(to)) for to, message in step.sent if isinstance(message, Carrier)]
        self._gossip.step(step)
        if leaves(self.start, step):
            self._has_left = True
            self._spread(Record(self._id, DEAD, self._incarnation))
        if isinstance(step.input, Tick):
            self._expire_suspicions()
        self._receive(step.input)
        self._follow_probes()
        while self._changes:
            self._reject(self._changes[0])
        for to, message, before in carriers:
            self._check_gossip(to, message, before)
        self._check_lists()

    # --- ticks ------------------------------------------------------------------------------------------------------

    def _expire_suspicions(self) -> None:
        for peer, claim in list(self._held.items()):
            if claim.state is SUSPECT and not self._has_answered(peer):
                delay = self._step.tick - self._answered_at[peer] - self._config.suspicion_timeout
                if self._transition_of(peer) or delay >= self._config.probe_interval:
                    self._merge(self._held.pop(peer), "gossip", ClaimRule.HELD_SUSPICION_EXPIRES)

    def _follow_probes(self) -> None:
        for event in self._step.events:
            if isinstance(event, ProbeSent):
                self._probed_at.setdefault(event.sequence, self._highest_incarnation(event.target))
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "indirect":
                self._probe_failed(event)
            elif isinstance(event, Transition) and event in self._changes and isinstance(self._step.input, Tick):
                held, opinion = self._held.get(event.peer), self._opinions.get(event.peer)
                if event.reason == "suspicion-timeout" and opinion is not None and opinion.state is SUSPECT:
                    self._merge(opinion._replace(state=DEAD), "suspicion-timeout", ClaimRule.CHANGE_HAS_A_CAUSE)
                elif held is not None and held.state is DEAD:
                    self._merge(self._held.pop(event.peer), "gossip", ClaimRule.RUMOUR_IS_VERIFIED_FIRST)

    def _probe_failed(self, probe: ProbeTimedOut) -> None:
        peer = probe.target
        if peer not in self._opinions or self._highest_incarnation(peer) > self._probed_at.get(probe.sequence, 0):
            self._ignored[peer] = SuspicionRule.FAILED_PROBE_SUSPECTS
            return
        if peer in self._held and self._held[peer].state is SUSPECT:
            self._merge(self._held.pop(peer), "gossip", SuspicionRule.FAILED_PROBE_SUSPECTS)
        opinion = self._opinions[peer]
        is_new = self._accuse(opinion, self._id)
        if opinion.state is ALIVE and opinion.incarnation < MAX_INCARNATION:
            self._merge(opinion._replace(state=SUSPECT), "probe-timeout", SuspicionRule.FAILED_PROBE_SUSPECTS)
        elif is_new and opinion.state is SUSPECT:
            self._spread(opinion, self._id)

    # --- messages ---------------------------------------------------------------------------------------------------

    def _receive(self, message: object) -> None:
        if isinstance(message, Carrier):
            source = message.target if isinstance(message, IndirectAck) else message.sender
            self._take_gossip(message, source)
            if isinstance(message, Ping):
                self._merge(
                    Record(source, ALIVE, 0), "ping-received", ClaimRule.FIRST_CONTACT_ADDS_MEMBER, is_news=False
                )
            elif isinstance(message, Ack | IndirectAck):
                self._answered_at[source], self._causes[source] = self._step.tick, self._step
                if source in self._held:
                    self._disproved[source] = self._held.pop(source)
        elif isinstance(message, JoinRequest):
            self._merge(Record(message.sender, ALIVE, 0), "join-request", ClaimRule.FIRST_CONTACT_ADDS_MEMBER)
        elif isinstance(message, JoinResponse):
            for claim in message.members:
                self._take_listed(claim, message.members[-1].node)

    def _take_gossip(self, message: Carrier, source: NodeId) -> None:
        if flaw_of(message):
            self._expect_refusal(source)
            return
        updates = gossip_of(message).claims
        reports = [event for event in self._step.events if isinstance(event, GossipReceived)]
        due = [GossipReceived(source, len(message.piggyback), len(updates))] if message.piggyback else []
        if reports != due and not message.piggyback.startswith(b"{"):  # the deployed version wraps its gossip
            self.report(ClaimRule.GOSSIP_IS_REPORTED, self.show(due), self.show(reports))
        for node, state, incarnation, accuser in updates:
            claim = Record(node, state, incarnation)
            # Only the peer itself is believed at once that it has left. The gossip of an IndirectAck is the relay's.
            is_leave = claim.node == source and claim.state is DEAD and not isinstance(message, IndirectAck)
            if self._is_well_formed(claim, source):
                self._take(claim, accuser, source, is_rumour=not is_leave)

    def _take_listed(self, claim: Record, source: NodeId) -> None:
        if not self._is_well_formed(claim, source):
            return
        if claim.state is not ALIVE and (claim.node == self._id or claim.node in self._opinions):
            self._take(claim, None, source, is_rumour=True)
        elif claim.node == self._id:  # an earlier process may have reached a higher incarnation
            self._incarnation = max(self._incarnation, claim.incarnation)
        else:
            self._merge(claim, "join-response", ClaimRule.STRONGER_CLAIM_WINS, is_news=False)

    def _is_well_formed(self, claim: Record, source: NodeId) -> bool:
        if strength(claim) > (MAX_INCARNATION, ALIVE):
            self._expect_refusal(source)
            return False
        return True

    def _take(self, claim: Record, accuser: NodeId | None, source: NodeId, *, is_rumour: bool) -> None:
        peer = claim.node
        if peer == self._id:
            self._refute(claim, source)
            return
        is_new = claim.state is SUSPECT and self._accuse(claim, accuser)
        if is_rumour and self._needs_proof(claim):
            if peer not in self._held or strength(claim) > strength(self._held[peer]):
                self._held[peer], self._causes[peer] = claim, self._step
            self._ignored[peer] = ClaimRule.RUMOUR_IS_VERIFIED_FIRST
            return
        if is_new and claim == self._opinions.get(peer):
            self._spread(claim, accuser)
        self._merge(claim, "gossip", ClaimRule.STRONGER_CLAIM_WINS)

    def _refute(self, claim: Record, source: NodeId) -> None:
        if claim.state is ALIVE or self._has_left:
            return
        if claim.incarnation >= self._incarnation:
            bump = next((change for change in self._changes if isinstance(change, IncarnationBumped)), None)
            after = max(claim.incarnation + 1, bump.after if bump else 0)
            due = IncarnationBumped(self._incarnation, after, STATE_NAMES[claim.state], claim.incarnation, source)
            if bump != due:
                self.report(
                    ClaimRule.ACCUSATION_IS_REFUTED, f"at least {self.show(due)}", self.show(bump or "no change")
                )
            if bump is None:
                return
            self._adopt(bump)
        # The sender of an outdated claim has missed the refutation, so that is news again.
        self._spread(Record(self._id, ALIVE, self._incarnation))

    # --- opinions ---------------------------------------------------------------------------------------------------

    def _needs_proof(self, claim: Record) -> bool:
        opinion = self._opinions.get(claim.node)
        if opinion is None or strength(claim) <= strength(opinion):
            return False
        if claim.state is SUSPECT:
            return opinion.state is ALIVE and self._has_answered(claim.node)
        return claim.state is DEAD and opinion.state is not DEAD

    def _has_answered(self, peer: NodeId) -> bool:
        return peer in self._answered_at and self._step.tick - self._answered_at[peer] < self._config.suspicion_timeout

    def _highest_incarnation(self, peer: NodeId) -> int:
        return max([claims[peer].incarnation for claims in (self._opinions, self._held) if peer in claims], default=0)

    def _accuse(self, claim: Record, accuser: NodeId | None) -> bool:
        """Count an accusation, and return whether it is news. Lifeguard needs only the first, and so many confirmations."""
        lifeguard, opinion = self._config.lifeguard, self._opinions.get(claim.node)
        if lifeguard is None or accuser is None or opinion is None:
            return False
        incarnation, accusers = self._accusers.get(claim.node, (0, []))
        if claim.incarnation < max(incarnation, opinion.incarnation):
            return False
        accusers = accusers if claim.incarnation == incarnation else []
        if accuser in accusers:
            self._gossip.repeat(Claim(*claim, accuser))
        if accuser in accusers or len(accusers) > lifeguard.confirmations:
            return False
        self._accusers[claim.node] = claim.incarnation, [*accusers, accuser]
        return True

    def _merge(self, claim: Record, reason: Reason, rule: Rule, *, is_news: bool = True) -> None:
        opinion = self._opinions.get(claim.node)
        if opinion is not None and strength(claim) <= strength(opinion):
            self._ignored.setdefault(claim.node, ClaimRule.STRONGER_CLAIM_WINS)
            return
        prior = "Unknown" if opinion is None else STATE_NAMES[opinion.state]
        due = Transition(claim.node, prior, STATE_NAMES[claim.state], reason, claim.incarnation)
        seen = self._transition_of(claim.node)
        if seen != due:
            rule = self._ignored.get(claim.node, rule) if seen else rule
            self.report(rule, self.show(due), self.show(seen or "no change"), [self._causes.get(claim.node)])
        if seen is not None:
            self._adopt(seen, is_news=is_news)

    def _adopt(self, change: _Change, *, is_news: bool = False) -> None:
        """Follow a change that the node made. It may pass each change on, and must if `is_news`."""
        self._changes.remove(change)
        if isinstance(change, IncarnationBumped):
            self._incarnation = change.after
        if not isinstance(change, Transition):
            return
        peer, state, incarnation = claim = _opinion_after(change)
        self._opinions[peer], self._causes[peer] = claim, self._step
        if peer in self._held and strength(claim) >= strength(self._held[peer]):
            del self._held[peer]
        accused, accusers = self._accusers.get(peer, (0, []))
        if state is not SUSPECT and incarnation >= accused:
            self._accusers.pop(peer, None)
            accusers = []
        for accuser in accusers if accusers and accused == incarnation else [None]:
            self._spread(claim, accuser, is_required=is_news)

    def _spread(self, claim: Record, accuser: NodeId | None = None, *, is_required: bool = True) -> None:
        changes = [event for event in self._step.events if isinstance(event, Transition)]
        unsure = {one.peer for one in changes if one.before in ("Unknown", "Dead") or one.after == "Dead"}
        living = [peer for peer, opinion in self._opinions.items() if opinion.state is not DEAD and peer not in unsure]
        sizes = 1 + len(living), 1 + len(unsure.union(self._opinions))
        self._gossip.spread(Claim(*claim, accuser), sizes, is_required=is_required)

    # --- what the node did ------------------------------------------------------------------------------------------

    def _transition_of(self, peer: NodeId) -> Transition | None:
        return next((one for one in self._changes if isinstance(one, Transition) and one.peer == peer), None)

    def _expect_refusal(self, source: NodeId) -> None:
        refusals = [one for one in self._changes if isinstance(one, InputRefused) and one.peer == source]
        if refusals:
            self._adopt(refusals[0])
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
            peer, rule = change.peer, ClaimRule.CHANGE_HAS_A_CAUSE
            if self._held.get(peer) == _opinion_after(change):
                rule = ClaimRule.HELD_SUSPICION_EXPIRES
            elif change.reason == "gossip" and self._disproved.get(peer) == _opinion_after(change):
                rule = ClaimRule.ANSWER_DROPS_HELD_CLAIM
            self.report(self._ignored.get(peer, rule), "no such change", self.show(change), [self._causes.get(peer)])
        self._adopt(change)

    def _against(self, peer: NodeId) -> list[Record]:
        """Return the opinion of a peer unless it is Alive, and then the held claim."""
        return [
            claims[peer]
            for claims in (self._opinions, self._held)
            if peer in claims and claims[peer].state is not ALIVE
        ]

    def _check_gossip(self, to: NodeId, message: Carrier, before: list[Record]) -> None:
        known, opinion, seen = self._against(to), self._opinions.get(to), gossip_of(message).claims
        is_dead: bool | None = opinion is not None and opinion.state is DEAD
        told = None
        if known != before and not isinstance(message, Ack):  # the message may be from before the change
            known, is_dead = known + before, None
        elif isinstance(message, Ping) and known:
            told = known[-1]
        elif isinstance(message, Ack) and opinion in known:
            told = known[-1] if Claim(*known[-1]) in seen else opinion
        if self._has_left:
            known.append(Record(self._id, DEAD, self._incarnation))
            told = known[-1] if isinstance(message, Ack) else told
        dropped = self._disproved.get(to)
        if (
            dropped
            and opinion
            and strength(dropped) > strength(opinion)
            and dropped not in known
            and Claim(*dropped) in seen
        ):
            self.report(
                ClaimRule.ANSWER_DROPS_HELD_CLAIM, f"no {self.show(dropped)}", self.show(message), [self._causes[to]]
            )
            known, told = [*known, dropped], None
        self._gossip.check(to, message, told, known, is_dead=is_dead)

    def _check_lists(self) -> None:
        parts = [message.members for _, message in self._step.sent if isinstance(message, JoinResponse)]
        if not parts:
            return
        own, due = Record(self._id, ALIVE, self._incarnation), sorted(self._opinions.values())
        if sorted([record for part in parts for record in part[:-1]]) != due or any(
            part[-1:] != (own,) for part in parts
        ):
            expected = f"{self.show(due)}, and {self.show(own)} at the end of each part"
            self.report(ClaimRule.JOIN_RESPONSE_LISTS_ALL, expected, self.show(parts))


def _opinion_after(change: Transition) -> Record:
    return Record(change.peer, MemberState(STATE_NAMES.index(change.after)), change.incarnation)


GROUPS: Final[tuple[type[Rules], ...]] = (MembershipRules,)
