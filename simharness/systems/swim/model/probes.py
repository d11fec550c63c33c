"""Model rules for a node's own probes: their pace and fairness, their timeouts, and their relays.

A *probe* starts with a Ping (the direct phase). If that times out, the node asks relays to ping the
target (the indirect phase). *Regular* probes visit the members in turn, and a *demanded* probe
checks a doubtful peer out of turn. Not every Ping opens a probe: a node also pings suspects, and
*reprobes* Dead members to notice their return.

The node chooses targets, relays and times, and the rules check that each choice is allowed.
Predicting the choices would reject every change to the node, right or wrong. Times are in ticks.

For example, with a probe timeout of 5, a Ping at tick 10 needs either an Ack, or a `ProbeTimedOut`
event and PingReqs at tick 15 or 16. The indirect phase then ends in the same way.

A *step* is one input of the node with its outputs. `DetectorRules` provides the node's failure
detector before and after the step (`before`, `now`), and its opinion of each member
(`states_before`, `states`). `fail` replaces `{}` with the peer's name and raises, unless the rule is
switched off. The detector's `suspects` are the peers with a running suspicion timer, which is not
the same as having the state Suspect. Its `rumours` are other nodes' claims that await verification,
and its `factor` stretches the timers while Acks are late or the node seems unhealthy.
"""

from collections import defaultdict, deque
from dataclasses import dataclass
from typing import Final

from simharness.systems.swim.diagnostics import IncarnationBumped, ProbeAcked, ProbeKind, ProbeSent, ProbeTimedOut
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectAck, Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, DEAD, SUSPECT, DetectorRules, accusations_in, answering_peer
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.model.steps import FailedSend, Start, Step, Tick, leaves, relayed_pings
from simharness.systems.swim.probe import DetectorState

_PingKey = tuple[NodeId, int]
"""The target and the sequence number of a Ping."""

_UNFAIR_TURNS: Final = 3
_NO_TURN: Final = -1  # earlier than every tick


class ProbeRule(Rule):
    """The rules of probes."""

    PROBES_KEEP_THEIR_PACE = (
        "Regular probes are 0.5 to 1.5 probe intervals apart, times the backoff or the health score plus one. An open "
        "probe may delay the next."
    )
    PROBES_GO_ROUND = (
        "A node probes its living members in any order, but none three times while another waits for a Ping."
    )
    DOUBT_DEMANDS_A_PROBE = (
        "After a failed send, a doubtful rumour or an outdated probe, a node pings that peer as soon as no probe is "
        "open."
    )
    DEAD_ARE_REPROBED = (
        "A node pings a Dead member every 0.5 to 2 reprobe intervals, but none three times while another waits."
    )
    PAUSE_REPEATS_THE_PROBE = (
        "After its own pause of more than a probe timeout, a node starts the open probe again, but only once."
    )
    ACK_ANSWERS_ITS_PROBE = (
        "A probe ends with the first Ack that has its target and sequence; a relayed Ack counts in the second phase."
    )
    PROBE_TIMES_OUT_ON_TIME = (
        "Each phase of a probe lasts one probe timeout, times the backoff or the health score plus one, and at most a "
        "tick more."
    )
    RELAYS_ARE_ASKED = (
        "A probe's second phase and a last call ask any `indirect_ping_fanout` other living members. Suspects may be "
        "left out."
    )
    PROBES_ARE_REPORTED = "A node reports each Ping and PingReq of its own probes as sent."


@dataclass
class _Ping:
    """A Ping that waits for its Ack.

    The node does not say why it sent a Ping. So any Ping *may* end with a reported Ack or timeout,
    but only one that is certainly a probe *must*. The others are forgotten once they are too old.
    """

    phase_start: int
    next_probe_due: int
    """The deadline for the next regular probe, if this Ping turns out to be a probe."""
    is_probe: bool
    """Whether the Ping must end with an Ack or a timeout. If False, it may still have opened a probe."""
    follows_pause: bool
    """Whether the Ping was sent in a late tick, and so may repeat a probe that a pause interrupted."""
    is_repeat: bool
    """Whether the Ping certainly repeats such a probe."""
    phase: ProbeKind = "direct"


class _Turns:
    """Detects members that are starved of Pings.

    If each round visits the members in some order, no member gets more than two turns while another
    waits (section 4.3 of the SWIM paper).
    """

    def __init__(self) -> None:
        self._waiting_since: dict[NodeId, int] = {}
        # The ticks of each member's latest turns, oldest first.
        self._turns: defaultdict[NodeId, deque[int]] = defaultdict(
            lambda: deque([_NO_TURN] * _UNFAIR_TURNS, maxlen=_UNFAIR_TURNS)
        )

    def stop_waiting(self, peer: NodeId) -> None:
        """End a member's wait without counting a turn."""
        self._waiting_since.pop(peer, None)

    def take(self, peer: NodeId, members: list[NodeId], tick: int) -> list[NodeId]:
        """Give `peer` a turn, and return the members that have waited through three of its turns."""
        self._waiting_since = {other: self._waiting_since.get(other, tick) for other in members if other != peer}
        self._turns[peer].append(tick)
        return [other for other, since in self._waiting_since.items() if since <= self._turns[peer][0]]


class _RegularSchedule:
    """The window for the next regular probe, and the members that wait for one."""

    def __init__(self, deadline: int) -> None:
        self.earliest = 0
        self.deadline = deadline
        self.turns = _Turns()

    def extend_deadline(self, tick: int) -> None:
        """Allow the next probe to come as late as `tick`. The deadline never moves back."""
        self.deadline = max(self.deadline, tick)


@dataclass
class _ReprobeSchedule:
    """The window for the next reprobe, and the Dead members that wait for one."""

    turns: _Turns
    earliest: int = 0
    waiting_since: int = 0
    """The last tick at which a Dead member was pinged or none had to be. The deadline counts from it."""


def _latest_next_probe(tick: int, interval: int) -> int:
    """Return the tick 1.5 probe intervals after `tick`."""
    return tick + interval * 3 // 2


class ProbeRules(DetectorRules):
    """Tracks each Ping that the node sends on its own behalf, until it is answered or times out.

    `_check_ping` adds a Ping to `_open`. `_check_ack` and `_check_timeouts` remove it when the node
    reports its end. These three catch what the node does too early or without cause, whereas
    `_check_deadlines` catches what it fails to do. A tick is *late* if it comes more than one tick
    period after the previous one, as after a pause of the process.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._open: dict[_PingKey, _Ping] = {}
        self._regular = _RegularSchedule(deadline=2 * self.config.probe_interval)
        self._reprobes = _ReprobeSchedule(_Turns())
        self._doubted: set[NodeId] = set()  # peers that may be probed out of turn
        self._demanded_at: dict[NodeId, int] = {}  # peers that must be probed out of turn, and since when

    def step(self, step: Step) -> None:
        """Check one step."""
        super().step(step)
        relayed = relayed_pings(step)
        pings = [
            (to, sent.sequence)
            for to, sent in step.sent
            if isinstance(sent, Ping) and (sent.sequence, to) not in relayed
        ]
        requests = [(to, sent) for to, sent in step.sent if isinstance(sent, PingReq)]
        self._check_reported(step, pings, requests)

        # Settle the Pings that were already open before adding those of this step.
        gap_ns = step.tick_gap_ns
        is_late = gap_ns > self.config.tick_period_ns
        repeated = self._check_pause(gap_ns, [to for to, _ in pings]) if is_late else []
        self._check_ack(step)
        timed_out = self._check_timeouts(step)
        self._check_relays(requests, timed_out, pings)
        self._follow_doubts(step)
        if self.states is not self.states_before:  # the dict is copied on each change
            self._follow_deaths_and_returns()
        for peer, sequence in pings:
            self._check_ping(step, peer, sequence, follows_pause=is_late, is_repeat=peer in repeated)
        if isinstance(step.input, Tick):
            self._check_deadlines(step.tick)

    def _check_reported(self, step: Step, pings: list[_PingKey], requests: list[tuple[NodeId, PingReq]]) -> None:
        """Check that the `ProbeSent` events match the node's own Pings and PingReqs."""
        sent = [(target, sequence, "direct") for target, sequence in pings]
        sent += [(request.target, request.sequence, "indirect") for _, request in requests]
        reported = [
            (event.target, event.sequence, event.probe_kind) for event in step.events if isinstance(event, ProbeSent)
        ]
        if sorted(sent) != sorted(reported):
            self.report(ProbeRule.PROBES_ARE_REPORTED, self.show(sent), self.show(reported))

    def _timeout(self, peer: NodeId, state: DetectorState) -> int:
        return self.config.probe_timeout * max(state.factor, state.backoff_of.get(peer, 1))

    def _must_end(self, peer: NodeId, ping: _Ping) -> bool:
        """Return whether the node must report this Ping's Ack or timeout."""
        return ping.is_probe and self.states.get(peer) is not DEAD

    def _regular_targets(self) -> list[NodeId]:
        return [peer for peer in self.members(ALIVE, SUSPECT) if peer not in self.now.suspects]

    def _check_pause(self, gap_ns: int, pinged: list[NodeId]) -> list[NodeId]:
        """Check that a pause restarts the open probe once. Return the targets that were certainly pinged for that reason."""
        repeated = []
        rule = ProbeRule.PAUSE_REPEATS_THE_PROBE
        for (peer, _), ping in self._open.items():
            must_end = self._must_end(peer, ping)
            if peer not in pinged:
                if must_end and not ping.follows_pause and self.is_long_pause(gap_ns):
                    self.fail(rule, peer, "a new Ping to {}")
                continue
            if must_end and ping.phase == "direct" and peer not in self.before.suspects:
                repeated.append(peer)
                if ping.is_repeat:
                    self.fail(rule, peer, "one repeat of the probe of {}", "a second one")
            ping.is_probe = False  # the new Ping takes over
        return repeated

    def _check_ack(self, step: Step) -> None:
        """Check that the node reports a probe as answered exactly when the matching Ack arrives."""
        rule = ProbeRule.ACK_ANSWERS_ITS_PROBE
        ack = step.input
        seen = [event for event in step.events if isinstance(event, ProbeAcked)]
        allowed = []
        if isinstance(ack, Ack | IndirectAck):
            peer = ack.sender if isinstance(ack, Ack) else ack.target
            ping = self._open.get((peer, ack.sequence))
            if ping is not None and (isinstance(ack, Ack) or ping.phase == "indirect"):
                del self._open[peer, ack.sequence]
                allowed = [ProbeAcked(peer, ack.sequence, ping.phase)]
                if seen:
                    self._regular.extend_deadline(ping.next_probe_due)
                elif self._must_end(peer, ping):
                    self.fail(rule, peer, f"the end of probe {ack.sequence} of {{}}")
        if seen and seen != allowed:
            acked = seen[0]
            self._open.pop((acked.target, acked.sequence), None)
            expected = self.show(allowed) if allowed else "no end of a probe, because this input answers none"
            self.fail(rule, acked.target, expected, self.show(seen))

    def _check_timeouts(self, step: Step) -> list[_PingKey]:
        """Check that no reported timeout is early. Return the probes that enter their indirect phase."""
        rule = ProbeRule.PROBE_TIMES_OUT_ON_TIME
        indirect = []
        for event in step.events:
            if not isinstance(event, ProbeTimedOut):
                continue
            peer = event.target
            key = (event.target, event.sequence)
            if event.probe_kind == "direct":
                indirect.append(key)
            else:
                # If a failed probe started no suspicion, it was outdated and must be repeated.
                self._demand(peer, step, is_required=peer not in self.now.suspects)
            ping = self._open.pop(key, None)
            if ping is None or ping.phase != event.probe_kind:
                self.fail(rule, peer, "a timeout only for an open phase of a probe of {}", self.show(event))
                continue
            timeout = self._timeout(peer, self.before)
            if not timeout <= event.budget_ticks <= step.tick - ping.phase_start:
                expected = f"{timeout} ticks for {{}} (backoff {self.before.backoff}, health score {self.before.score})"
                self.fail(rule, peer, expected, f"{self.show(event)} after {step.tick - ping.phase_start} ticks")
            self._regular.extend_deadline(ping.next_probe_due)
            if event.probe_kind == "direct":
                ping.phase_start = step.tick
                ping.phase = "indirect"
                ping.is_probe = True
                self._open[key] = ping
        return indirect

    def _check_relays(
        self, requests: list[tuple[NodeId, PingReq]], timed_out: list[_PingKey], pings: list[_PingKey]
    ) -> None:
        """Check the PingReqs of a step, each given with its relay.

        They are required when a direct phase has `timed_out`, and allowed beside a Ping to a suspect.
        """
        rule = ProbeRule.RELAYS_ARE_ASKED
        fanout = self.config.indirect_ping_fanout
        needs_nack = self.config.lifeguard is not None
        requests_by_ping: dict[_PingKey, list[tuple[NodeId, PingReq]]] = {key: [] for key in timed_out}
        for relay, request in requests:
            requests_by_ping.setdefault((request.target, request.sequence), []).append((relay, request))

        for key, sent in requests_by_ping.items():
            peer, sequence = key
            relays = [relay for relay, _ in sent]
            living = [other for other, state in self.states_before.items() if state is not DEAD and other != peer]
            unsuspected = set(self.members(ALIVE, but=peer)).difference(self.now.suspects)
            has_right_count = min(fanout, len(unsuspected)) <= len(relays) <= fanout
            are_distinct_and_living = len(set(relays).intersection(living)) == len(relays)
            pings_suspect = key in pings and peer in self.now.suspects
            if key not in timed_out and not pings_suspect:
                expected = "PingReqs for {} only after a timeout, or with a Ping of a suspect"
                self.fail(rule, peer, expected, self.show(sent))
            elif not has_right_count or not are_distinct_and_living:
                expected = f"PingReq {sequence} for {{}} to {min(fanout, len(living))} of {self.show(living)}"
                self.fail(rule, peer, expected, f"PingReqs to {self.show(relays)}" if relays else "nothing")
            elif key in timed_out and any(request.nack != needs_nack for _, request in sent):
                self.fail(rule, peer, "PingReqs for {} that ask for a nack exactly with Lifeguard", self.show(sent))

    def _demand(self, peer: NodeId, step: Step, *, is_required: bool) -> None:
        """Allow, or require, a probe of `peer` out of turn."""
        self._doubted.add(peer)
        if is_required and self.states.get(peer, DEAD) is not DEAD:
            self._demanded_at.setdefault(peer, step.tick)
            self.history[peer].append(step)

    def _follow_doubts(self, step: Step) -> None:
        """Demand probes after failed sends and rumours, and drop the demands that became pointless."""
        pinged = [peer for peer, _ in self._open]
        if isinstance(step.input, FailedSend):
            self._demand(step.input.to, step, is_required=step.input.to not in pinged)
        for claim in accusations_in(step):
            peer = claim.node
            rumour = self.now.rumours.get(peer)
            is_new_suspicion = rumour is not None and rumour.state is SUSPECT and peer not in self.before.rumours
            self._demand(peer, step, is_required=is_new_suspicion and peer not in pinged)
        for peer in list(self._demanded_at):
            if peer == answering_peer(step) or self.states[peer] is DEAD:
                del self._demanded_at[peer]

    def _follow_deaths_and_returns(self) -> None:
        """Reset the fairness checks for peers that move between the living and the Dead."""
        for peer, state in self.states.items():
            was_dead = self.states_before.get(peer) is DEAD
            if (state is DEAD) == was_dead:
                continue
            self._reprobes.turns = _Turns()
            self._regular.turns.stop_waiting(peer)
            for (target, _), ping in self._open.items():
                if target == peer:
                    ping.is_probe = False  # the node may give up the probe of a Dead peer

    def _check_ping(self, step: Step, peer: NodeId, sequence: int, *, follows_pause: bool, is_repeat: bool) -> None:
        """Work out why the node sent a Ping, check that it was allowed to, and start tracking the Ping.

        Pace and fairness apply only to a Ping with no other explanation. A suspect, a late tick, and
        for living peers a doubt or news about this node, each justify a Ping out of turn.
        """
        tick = step.tick
        interval = self.config.probe_interval * self.now.factor
        is_suspect = peer in self.before.suspects or peer in self.now.suspects
        is_dead = self.states.get(peer, DEAD) is DEAD
        # A node may push news about itself in extra Pings, which need neither a turn nor an answer.
        has_news = leaves(self.start, step) or any(isinstance(event, IncarnationBumped) for event in step.events)
        is_probe = not (is_suspect or is_dead or has_news)
        # Between two ticks, part of the current one has passed. So the timeout counts from the next.
        phase_start = tick if isinstance(step.input, Tick) else tick + 1
        ping = _Ping(
            phase_start=phase_start,
            next_probe_due=_latest_next_probe(tick, interval),
            is_probe=is_probe,
            follows_pause=follows_pause,
            is_repeat=is_repeat,
        )

        if is_dead:
            self._reprobes.waiting_since = tick
        if is_probe:
            self._regular.extend_deadline(ping.next_probe_due)
        if is_dead and not is_suspect and not follows_pause:
            self._check_reprobe(peer, tick)
        elif is_probe and not follows_pause:
            if peer not in self._doubted:
                self._check_regular_probe(peer, tick, interval)
            self._doubted.discard(peer)
        self._open[peer, sequence] = ping
        # Whatever its reason, the Ping ends the peer's wait.
        self._demanded_at.pop(peer, None)
        self._regular.turns.stop_waiting(peer)
        self._reprobes.turns.stop_waiting(peer)
        self.history[peer].append(step)

    def _check_regular_probe(self, peer: NodeId, tick: int, interval: int) -> None:
        for other in self._demanded_at:
            self.fail(ProbeRule.DOUBT_DEMANDS_A_PROBE, other, "a Ping to {}", f"a regular probe of {self.show(peer)}")
        if tick < self._regular.earliest:
            expected = f"no regular probe of {{}} before tick {self._regular.earliest}"
            self.fail(ProbeRule.PROBES_KEEP_THEIR_PACE, peer, expected, f"one at tick {tick}")
        self._regular.earliest = tick + interval // 2 + 1
        for other in self._regular.turns.take(peer, self._regular_targets(), tick):
            self.fail(ProbeRule.PROBES_GO_ROUND, other, "a Ping to {}", f"a third probe of {self.show(peer)} meanwhile")

    def _check_reprobe(self, peer: NodeId, tick: int) -> None:
        rule = ProbeRule.DEAD_ARE_REPROBED
        interval = self.config.dead_reprobe_interval
        if not interval or tick < self._reprobes.earliest:
            self.fail(rule, peer, "no Ping to {}, which is not a living member, until a reprobe is due", "a Ping")
        self._reprobes.earliest = tick + interval // 2
        for other in self._reprobes.turns.take(peer, self.members(DEAD), tick):
            self.fail(rule, other, "a Ping to {}", f"a third one to {self.show(peer)} meanwhile")

    def _check_deadlines(self, tick: int) -> None:
        """Check that no timeout, demanded probe, regular probe or reprobe is overdue."""
        self._expire_pings(tick)
        self._check_probe_deadlines(tick)
        self._check_reprobe_deadline(tick)

    def _expire_pings(self, tick: int) -> None:
        """Report probes whose timeout is overdue, and forget other Pings of that age."""
        for (peer, sequence), ping in list(self._open.items()):
            due = ping.phase_start + self._timeout(peer, self.now)
            if tick > due:
                if self._must_end(peer, ping):
                    expected = f"the {ping.phase} timeout of probe {sequence} of {{}} at tick {due}"
                    self.fail(ProbeRule.PROBE_TIMES_OUT_ON_TIME, peer, expected)
                else:
                    del self._open[peer, sequence]

    def _check_probe_deadlines(self, tick: int) -> None:
        """Check for overdue demanded and regular probes. Any open Ping excuses the delay."""
        for peer, since in self._demanded_at.items():
            if not self._open and tick > since + 1:
                self.fail(ProbeRule.DOUBT_DEMANDS_A_PROBE, peer, f"a Ping to {{}}, demanded at tick {since}")

        # The deadline does not run while there is no peer to ping.
        if all(state is DEAD or peer in self.now.suspects for peer, state in self.states.items()):
            self._regular.extend_deadline(_latest_next_probe(tick, self.config.probe_interval * self.now.factor))
        if tick > self._regular.deadline and not self._open:
            self.report(ProbeRule.PROBES_KEEP_THEIR_PACE, f"a probe by tick {self._regular.deadline}", "nothing")

    def _check_reprobe_deadline(self, tick: int) -> None:
        """Check for an overdue reprobe. An interval of 0 turns reprobes off."""
        if not self.config.dead_reprobe_interval or DEAD not in self.states_before.values():
            self._reprobes.waiting_since = tick
        due = self._reprobes.waiting_since + 2 * self.config.dead_reprobe_interval
        if tick > due:
            self.report(ProbeRule.DEAD_ARE_REPROBED, f"a Ping to a Dead member by tick {due}", "nothing")
