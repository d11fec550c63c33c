"""Rules of membership: which claim wins, which is verified first, and how a node answers a claim about itself.

Each input has to cause exactly the changes that these rules name. Each change is news for the rules of `gossip_rules.py`.
"""

from typing import Final

from simharness.systems.swim.config import MAX_INCARNATION, SYNC_INTERVALS
from simharness.systems.swim.diagnostics import (
    GossipReceived,
    IncarnationBumped,
    InputRefused,
    ProbeAcked,
    ProbeSent,
    ProbeTimedOut,
    Reason,
    Transition,
)
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import STATE_NAMES, MemberState
from simharness.systems.swim.messages import Ack, IndirectAck, JoinRequest, JoinResponse, Ping, PingReq, Record
from simharness.systems.swim.model.gossip import Claim, flaw_of, gossip_of
from simharness.systems.swim.model.gossip_rules import Carrier, PendingGossip, list_size, strength
from simharness.systems.swim.model.rules import Broken, Rule, Rules
from simharness.systems.swim.model.steps import FailedSend, Start, Step, Tick
from simharness.systems.swim.model.suspicions import SuspicionRule
from simharness.systems.swim.operations import Leave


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
    HELD_SUSPICION_EXPIRES = "A held suspicion is believed when the last answer of the peer is a suspicion timeout old."
    ANSWER_DROPS_HELD_CLAIM = "An answer of a peer drops the held claim against it."
    ACCUSATION_IS_REFUTED = (
        "A node that has not left answers a claim against itself with the next incarnation, "
        "unless the claim is outdated."
    )
    MALFORMED_CLAIM_IS_REFUSED = (
        "A node refuses gossip that it cannot decode, claims that cannot be refuted, and nothing else."
    )
    GOSSIP_IS_REPORTED = "A node reports the source and the size of the gossip that it receives."
    JOIN_RESPONSE_LISTS_ALL = (
        "JoinResponses list all opinions in the order of ids, in as few parts as fit. Each part "
        "ends with the sender as Alive."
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
        self._has_left = self._has_list = False
        self._leaves_at_ns = self._config.leave_at_ns
        self._is_starting = start.restarted or bool(start.seeds)
        self._round_at, self._round_delay = 0, self._config.probe_interval
        self._changes: list[_Change] = []  # those of this step that no rule has explained yet
        self._ignored: dict[NodeId, Rule] = {}  # why a claim of this step must change nothing

    def step(self, step: Step) -> None:
        """Check one step.

        Raises:
            Broken: If the node changes an opinion without a cause, misses a change, or sends other gossip than is due.
        """
        self._step, self._ignored = step, {}
        self._changes = [event for event in step.events if isinstance(event, _Change)]
        unchecked = [(to, message) for to, message in step.sent if isinstance(message, Carrier)]
        if isinstance(step.input, Tick):
            self._tick(step.input, unchecked)
        elif isinstance(step.input, FailedSend):
            self._gossip.send_failed(step.input.to, queue_full=step.input.queue_full)
            self._follow_probes(unchecked)
        elif isinstance(step.input, Leave):
            self._leave()
        else:
            self._receive(step.input)
        if self._changes:
            raise self._unexplained(self._changes[0])
        for to, message in unchecked:
            self._check_gossip(to, message)
        self._check_lists()

    # --- ticks ------------------------------------------------------------------------------------------------------

    def _tick(self, tick: Tick, unchecked: list[tuple[NodeId, Carrier]]) -> None:
        step = self._step
        self._follow_start()
        if self._leaves_at_ns is not None and step.now_ns >= self._leaves_at_ns:
            # A time before the first tick was that of an earlier process.
            if tick.gap_ns is not None or step.now_ns == self._leaves_at_ns:
                self._leave()
            self._leaves_at_ns = None
        for peer, claim in list(self._held.items()):
            if claim.state is SUSPECT and not self._has_answered(peer):
                self._merge(self._held.pop(peer), "gossip", ClaimRule.HELD_SUSPICION_EXPIRES)
        # All suspicions of a tick end before it sends anything, so budgets already count the smaller cluster.
        for event in self._changes:
            if isinstance(event, Transition) and event.reason == "suspicion-timeout":
                opinion = self._opinions.get(event.peer)
                if opinion is None or opinion.state is not SUSPECT:
                    raise self._unexplained(event)
                self._opinions[event.peer] = opinion._replace(state=DEAD)
        self._follow_probes(unchecked)

    def _follow_start(self) -> None:
        """End the start at the first round of anti-entropy after a member list arrived. Until then such lists are no news."""
        step = self._step
        if self._is_starting and step.tick >= self._round_at and step.now_ns >= self._config.join_at_ns:
            self._is_starting = not self._has_list
            self._round_at = step.tick + self._round_delay
            self._round_delay = min(2 * self._round_delay, SYNC_INTERVALS * self._config.probe_interval)

    def _leave(self) -> None:
        self._has_left = True
        self._spread(Record(self._id, DEAD, self._incarnation))

    def _follow_probes(self, unchecked: list[tuple[NodeId, Carrier]]) -> None:
        """Follow the events in their order, because a message carries only the changes from before it."""
        for event in self._step.events:
            if isinstance(event, ProbeSent) and unchecked:
                self._probed_at.setdefault(event.sequence, self._highest_incarnation(event.target))
                self._check_gossip(*unchecked.pop(0))
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "indirect":
                self._probe_failed(event)
            elif isinstance(event, Transition) and self._changes and event is self._changes[0]:
                held = self._held.get(event.peer)
                if event.reason == "suspicion-timeout":
                    self._change(self._opinions[event.peer], SUSPECT, "suspicion-timeout", ClaimRule.CHANGE_HAS_A_CAUSE)
                elif held is not None and held.state is DEAD:
                    self._merge(self._held.pop(event.peer), "gossip", ClaimRule.RUMOUR_IS_VERIFIED_FIRST)
                else:
                    raise self._unexplained(event)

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
            self._change(opinion._replace(state=SUSPECT), ALIVE, "probe-timeout", SuspicionRule.FAILED_PROBE_SUSPECTS)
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
            if isinstance(message, Ack) and any(isinstance(event, ProbeAcked) for event in self._step.events):
                self._gossip.probe_answered()
        elif isinstance(message, JoinRequest):
            self._merge(Record(message.sender, ALIVE, 0), "join-request", ClaimRule.FIRST_CONTACT_ADDS_MEMBER)
        elif isinstance(message, JoinResponse):
            self._has_list = True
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
            raise Broken(ClaimRule.GOSSIP_IS_REPORTED, self.show(due), self.show(reports))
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
            self._merge(claim, "join-response", ClaimRule.STRONGER_CLAIM_WINS, is_news=not self._is_starting)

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
            before, self._incarnation = self._incarnation, claim.incarnation + 1
            bump = IncarnationBumped(before, self._incarnation, STATE_NAMES[claim.state], claim.incarnation, source)
            self._expect(bump, ClaimRule.ACCUSATION_IS_REFUTED)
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
        if accuser in accusers or len(accusers) > lifeguard.confirmations:
            return False
        self._accusers[claim.node] = claim.incarnation, [*accusers, accuser]
        return True

    def _merge(self, claim: Record, reason: Reason, rule: Rule, *, is_news: bool = True) -> None:
        opinion = self._opinions.get(claim.node)
        if opinion is None or strength(claim) > strength(opinion):
            self._change(claim, None if opinion is None else opinion.state, reason, rule, is_news=is_news)
        else:
            self._ignored.setdefault(claim.node, ClaimRule.STRONGER_CLAIM_WINS)

    def _change(
        self, claim: Record, before: MemberState | None, reason: Reason, rule: Rule, *, is_news: bool = True
    ) -> None:
        peer, state, incarnation = claim
        prior = "Unknown" if before is None else STATE_NAMES[before]
        self._expect(Transition(peer, prior, STATE_NAMES[state], reason, incarnation), rule)
        self._opinions[peer], self._causes[peer] = claim, self._step
        if peer in self._held and strength(claim) >= strength(self._held[peer]):
            del self._held[peer]
        accused, accusers = self._accusers.get(peer, (0, []))
        if state is not SUSPECT and incarnation >= accused:
            self._accusers.pop(peer, None)
            accusers = []
        if is_news:
            for accuser in accusers if accusers and accused == incarnation else [None]:
                self._spread(claim, accuser)

    def _spread(self, claim: Record, accuser: NodeId | None = None) -> None:
        size = 1 + len([opinion for opinion in self._opinions.values() if opinion.state is not DEAD])
        self._gossip.spread(Claim(*claim, accuser), size, self._step)

    # --- what the node did ------------------------------------------------------------------------------------------

    def _expect(self, change: Transition | IncarnationBumped, rule: Rule) -> None:
        seen = self._changes[:1]
        if seen != [change]:
            if change in self._changes:
                raise self._unexplained(seen[0])
            raise Broken(rule, self.show(change), self.show(seen[0]) if seen else "no change", [self._cause_of(change)])
        del self._changes[0]

    def _expect_refusal(self, source: NodeId) -> None:
        seen = self._changes.pop(0) if self._changes else None
        if not isinstance(seen, InputRefused) or seen.peer != source:
            raise Broken(
                ClaimRule.MALFORMED_CLAIM_IS_REFUSED,
                f"a refusal of a claim from {self.show(source)}",
                self.show(seen or "none"),
            )

    def _unexplained(self, change: _Change) -> Broken:
        rule: Rule = (
            ClaimRule.ACCUSATION_IS_REFUTED
            if isinstance(change, IncarnationBumped)
            else ClaimRule.MALFORMED_CLAIM_IS_REFUSED
        )
        if isinstance(change, Transition):
            claim = Record(change.peer, MemberState(STATE_NAMES.index(change.after)), change.incarnation)
            is_disproved = change.reason == "gossip" and self._disproved.get(change.peer) == claim
            otherwise = (
                ClaimRule.HELD_SUSPICION_EXPIRES
                if self._held.get(change.peer) == claim
                else ClaimRule.ANSWER_DROPS_HELD_CLAIM
                if is_disproved
                else ClaimRule.CHANGE_HAS_A_CAUSE
            )
            rule = self._ignored.get(change.peer, otherwise)
        return Broken(rule, "no such change", self.show(change), [self._cause_of(change)])

    def _cause_of(self, change: _Change) -> Step | None:
        return self._causes.get(change.peer) if isinstance(change, Transition) else None

    def _check_gossip(self, to: NodeId, message: Carrier) -> None:
        opinion = self._opinions.get(to)
        told = opinion if opinion is not None and opinion.state is not ALIVE else None
        is_dead = told is not None and told.state is DEAD
        if isinstance(message, PingReq | IndirectAck):
            told = None
        elif isinstance(message, Ping):
            told = self._held.get(to, told)
        elif self._has_left:
            told = Record(self._id, DEAD, self._incarnation)
        seen = list(gossip_of(message).claims)
        try:
            self._gossip.check(to, message, seen, told, is_dead=is_dead)
        except Broken as broken:
            if to in self._disproved and seen[:1] == [Claim(*self._disproved[to])] and told != self._disproved[to]:
                raise Broken(
                    ClaimRule.ANSWER_DROPS_HELD_CLAIM, broken.expected, broken.seen, [self._causes[to]]
                ) from None
            raise

    def _check_lists(self) -> None:
        seen = [message.members for _, message in self._step.sent if isinstance(message, JoinResponse)]
        if not seen:
            return
        own = Record(self._id, ALIVE, self._incarnation)
        parts: list[tuple[Record, ...]] = [(own,)]
        for opinion in sorted(self._opinions.values()):
            longer = (*parts[-1][:-1], opinion, own)
            if 0 < self._config.max_message_bytes < list_size(JoinResponse(members=longer)):
                parts.append((opinion, own))
            else:
                parts[-1] = longer
        if seen != parts:
            raise Broken(ClaimRule.JOIN_RESPONSE_LISTS_ALL, self.show(parts), self.show(seen))


GROUPS: Final[tuple[type[Rules], ...]] = (MembershipRules,)
