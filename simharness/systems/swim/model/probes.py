"""The rules of a node's own probes: how often and how fairly it pings, which Ack counts, and which relays it asks.

The node chooses targets, relays and ticks, and the rules check that each choice is allowed. To predict the choices instead would
reject every change of the node, right or wrong.
"""

from collections import defaultdict, deque
from dataclasses import dataclass

from simharness.systems.swim.diagnostics import IncarnationBumped, ProbeAcked, ProbeKind, ProbeSent, ProbeTimedOut
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectAck, Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, DEAD, SUSPECT, DetectorRules, accusations_in, answering_peer
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.model.steps import FailedSend, Start, Step, Tick, leaves, relayed_pings
from simharness.systems.swim.probe import DetectorState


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
    """A Ping that waits for its Ack."""

    since: int
    """The tick at which the current phase began."""
    next_probe_due: int
    is_probe: bool
    """Whether it must end with an Ack or a timeout. A Ping of a suspect may or may not open a probe."""
    follows_pause: bool
    is_repeat: bool
    phase: ProbeKind = "direct"


class _Turns:
    """Bounded fairness. If each round is a permutation, no member has more than two turns while another waits (SWIM, 4.3)."""

    def __init__(self) -> None:
        self.waiting_since: dict[NodeId, int] = {}
        self._turns: defaultdict[NodeId, deque[int]] = defaultdict(lambda: deque([-1] * 3, maxlen=3))

    def take(self, peer: NodeId, members: list[NodeId], tick: int) -> list[NodeId]:
        """Give `peer` a turn, and return the members that have waited through three of its turns."""
        self.waiting_since = {other: self.waiting_since.get(other, tick) for other in members if other != peer}
        self._turns[peer].append(tick)
        return [other for other, since in self.waiting_since.items() if since <= self._turns[peer][0]]


class ProbeRules(DetectorRules):
    """Follows each Ping that the node sends for itself."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._open: dict[tuple[NodeId, int], _Ping] = {}  # by target and sequence
        self._probe_from, self._probe_due = 0, 2 * self.config.probe_interval
        self._round, self._dead_round = _Turns(), _Turns()
        self._reprobed_at = self._reprobe_from = 0
        self._doubted: set[NodeId] = set()  # may be probed out of turn
        self._demanded_at: dict[NodeId, int] = {}  # must be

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
        sent = [(*ping, "direct") for ping in pings] + [(r.target, r.sequence, "indirect") for _, r in requests]
        reported = [(e.target, e.sequence, e.probe_kind) for e in step.events if isinstance(e, ProbeSent)]
        if sorted(sent) != sorted(reported):
            self.report(ProbeRule.PROBES_ARE_REPORTED, self.show(sent), self.show(reported))
        gap_ns = (step.input.gap_ns or 0) if isinstance(step.input, Tick) else 0
        is_late = gap_ns > self.config.tick_period_ns
        repeated = self._check_pause(gap_ns, [to for to, _ in pings]) if is_late else []
        self._check_ack(step)
        self._check_relays(requests, self._check_timeouts(step), pings)
        self._follow_doubts(step)
        for peer, sequence in pings:
            self._check_ping(step, peer, sequence, follows_pause=is_late, is_repeat=peer in repeated)
        if isinstance(step.input, Tick):
            self._check_deadlines(step.tick)

    def _timeout(self, peer: NodeId, state: DetectorState) -> int:
        return self.config.probe_timeout * max(state.factor, state.backoff_of.get(peer, 1))

    def _targets(self) -> list[NodeId]:
        return [peer for peer in self.members(ALIVE, SUSPECT) if peer not in self.now.suspects]

    def _check_pause(self, gap_ns: int, pinged: list[NodeId]) -> list[NodeId]:
        """Return the peers whose open probe is certainly repeated."""
        repeated = []
        for (peer, _), ping in self._open.items():
            if ping.is_probe and self.states.get(peer) is not DEAD:
                if peer not in pinged and not ping.follows_pause and self.is_long_pause(gap_ns):
                    self.fail(ProbeRule.PAUSE_REPEATS_THE_PROBE, peer, "a new Ping to {}")
                if peer in pinged and ping.phase == "direct" and peer not in self.before.suspects:
                    repeated.append(peer)
                    if ping.is_repeat:
                        self.fail(
                            ProbeRule.PAUSE_REPEATS_THE_PROBE, peer, "one repeat of the probe of {}", "a second one"
                        )
            ping.is_probe &= peer not in pinged
        return repeated

    def _check_ack(self, step: Step) -> None:
        ack, peer = step.input, answering_peer(step)
        seen, allowed = [event for event in step.events if isinstance(event, ProbeAcked)], []
        key = (peer, ack.sequence) if peer and isinstance(ack, Ack | IndirectAck) else None
        if key and (ping := self._open.get(key)) and (isinstance(ack, Ack) or ping.phase == "indirect"):
            del self._open[key]
            allowed = [ProbeAcked(*key, ping.phase)]
            if seen:
                self._probe_due = max(self._probe_due, ping.next_probe_due)
            elif ping.is_probe and self.states.get(key[0]) is not DEAD:
                self.fail(ProbeRule.ACK_ANSWERS_ITS_PROBE, key[0], f"the end of probe {key[1]} of {{}}")
        if seen and seen != allowed:
            self._open.pop((seen[0].target, seen[0].sequence), None)
            expected = self.show(allowed) if allowed else "no end of a probe, because this input answers none"
            self.fail(ProbeRule.ACK_ANSWERS_ITS_PROBE, seen[0].target, expected, self.show(seen))

    def _check_timeouts(self, step: Step) -> list[tuple[NodeId, int]]:
        """Return the probes whose second phase begins."""
        rule, indirect = ProbeRule.PROBE_TIMES_OUT_ON_TIME, []
        for event in step.events:
            if not isinstance(event, ProbeTimedOut):
                continue
            peer, key = event.target, (event.target, event.sequence)
            if event.probe_kind == "direct":
                indirect.append(key)
            else:
                self._demand(peer, step, is_required=peer not in self.now.suspects)
            if (ping := self._open.pop(key, None)) is None or ping.phase != event.probe_kind:
                self.fail(rule, peer, "a timeout only for an open phase of a probe of {}", self.show(event))
                continue
            if not (timeout := self._timeout(peer, self.before)) <= event.budget_ticks <= step.tick - ping.since:
                expected = f"{timeout} ticks for {{}} (backoff {self.before.backoff}, health score {self.before.score})"
                self.fail(rule, peer, expected, f"{self.show(event)} after {step.tick - ping.since} ticks")
            self._probe_due = max(self._probe_due, ping.next_probe_due)
            if event.probe_kind == "direct":
                ping.since, ping.phase, ping.is_probe = step.tick, "indirect", True
                self._open[key] = ping
        return indirect

    def _check_relays(
        self, requests: list[tuple[NodeId, PingReq]], probes: list[tuple[NodeId, int]], pings: list[tuple[NodeId, int]]
    ) -> None:
        rule, fanout = ProbeRule.RELAYS_ARE_ASKED, self.config.indirect_ping_fanout
        for key in dict.fromkeys([*probes, *[(request.target, request.sequence) for _, request in requests]]):
            peer, own = key[0], [(to, sent) for to, sent in requests if (sent.target, sent.sequence) == key]
            asked = [to for to, _ in own]
            living = [other for other, state in self.states_before.items() if state is not DEAD and other != peer]
            fewest = min(fanout, len(set(self.members(ALIVE, but=peer)).difference(self.now.suspects)))
            if key not in probes and not (key in pings and peer in self.now.suspects):
                self.fail(
                    rule, peer, "PingReqs for {} only after a timeout, or with a Ping of a suspect", self.show(own)
                )
            elif not fewest <= len(asked) == len(set(asked).intersection(living)) <= fanout:
                expected = f"PingReq {key[1]} for {{}} to {min(fanout, len(living))} of {self.show(living)}"
                self.fail(rule, peer, expected, f"PingReqs to {self.show(asked)}" if asked else "nothing")
            elif key in probes and any(sent.nack != (self.config.lifeguard is not None) for _, sent in own):
                self.fail(rule, peer, "PingReqs for {} that ask for a nack exactly with Lifeguard", self.show(own))

    def _demand(self, peer: NodeId, step: Step, *, is_required: bool) -> None:
        self._doubted.add(peer)
        if is_required and self.states.get(peer, DEAD) is not DEAD:
            self._demanded_at.setdefault(peer, step.tick)
            self.history[peer].append(step)

    def _follow_doubts(self, step: Step) -> None:
        pinged = [peer for peer, _ in self._open]
        if isinstance(step.input, FailedSend):
            self._demand(step.input.to, step, is_required=step.input.to not in pinged)
        for peer, *_ in accusations_in(step):
            rumour = None if peer in self.before.rumours or peer in pinged else self.now.rumours.get(peer)
            self._demand(peer, step, is_required=rumour is not None and rumour.state is SUSPECT)
        for peer in list(self._demanded_at):
            if peer == answering_peer(step) or self.states[peer] is DEAD:
                del self._demanded_at[peer]
        for peer, state in self.states.items() if self.states is not self.states_before else ():
            if (state is DEAD) != (self.states_before.get(peer) is DEAD):
                self._dead_round = _Turns()
                self._round.waiting_since.pop(peer, None)
                for (target, _), ping in self._open.items():
                    ping.is_probe &= target != peer  # the node may give up the probe of a Dead peer

    def _check_ping(self, step: Step, peer: NodeId, sequence: int, *, follows_pause: bool, is_repeat: bool) -> None:
        tick, interval = step.tick, self.config.probe_interval * self.now.factor
        is_suspect = peer in self.before.suspects or peer in self.now.suspects
        is_dead = self.states.get(peer, DEAD) is DEAD
        # A node may push news about itself in extra Pings, which need neither a turn nor an answer.
        has_news = leaves(self.start, step) or any(isinstance(event, IncarnationBumped) for event in step.events)
        is_probe = not (is_suspect or is_dead or has_news)
        # Between two ticks, part of the current one has passed. So the timeout counts from the next.
        since = tick + (not isinstance(step.input, Tick))
        ping = _Ping(since, tick + interval * 3 // 2, is_probe, follows_pause, is_repeat)
        if is_dead:
            self._reprobed_at = tick
        if is_probe:
            self._probe_due = max(self._probe_due, ping.next_probe_due)
        if is_dead and not is_suspect and not follows_pause:
            self._check_reprobe(peer, tick)
        elif is_probe and not follows_pause:
            if peer not in self._doubted:
                self._check_regular_probe(peer, tick, interval)
            self._doubted.discard(peer)
        self._open[peer, sequence] = ping
        for waiting in (self._demanded_at, self._round.waiting_since, self._dead_round.waiting_since):
            waiting.pop(peer, None)
        self.history[peer].append(step)

    def _check_regular_probe(self, peer: NodeId, tick: int, interval: int) -> None:
        for other in self._demanded_at:
            self.fail(ProbeRule.DOUBT_DEMANDS_A_PROBE, other, "a Ping to {}", f"a regular probe of {self.show(peer)}")
        if tick < self._probe_from:
            expected = f"no regular probe of {{}} before tick {self._probe_from}"
            self.fail(ProbeRule.PROBES_KEEP_THEIR_PACE, peer, expected, f"one at tick {tick}")
        self._probe_from = tick + interval // 2 + 1
        for other in self._round.take(peer, self._targets(), tick):
            self.fail(ProbeRule.PROBES_GO_ROUND, other, "a Ping to {}", f"a third probe of {self.show(peer)} meanwhile")

    def _check_reprobe(self, peer: NodeId, tick: int) -> None:
        rule, interval = ProbeRule.DEAD_ARE_REPROBED, self.config.dead_reprobe_interval
        if not interval or tick < self._reprobe_from:
            self.fail(rule, peer, "no Ping to {}, which is not a living member, until a reprobe is due", "a Ping")
        self._reprobe_from = tick + interval // 2
        for other in self._dead_round.take(peer, self.members(DEAD), tick):
            self.fail(rule, other, "a Ping to {}", f"a third one to {self.show(peer)} meanwhile")

    def _check_deadlines(self, tick: int) -> None:
        for (peer, sequence), ping in list(self._open.items()):
            if tick > (due := ping.since + self._timeout(peer, self.now)):
                if ping.is_probe and self.states.get(peer) is not DEAD:
                    expected = f"the {ping.phase} timeout of probe {sequence} of {{}} at tick {due}"
                    self.fail(ProbeRule.PROBE_TIMES_OUT_ON_TIME, peer, expected)
                else:
                    del self._open[peer, sequence]
        for peer, since in self._demanded_at.items():
            if not self._open and tick > since + 1:
                self.fail(ProbeRule.DOUBT_DEMANDS_A_PROBE, peer, f"a Ping to {{}}, demanded at tick {since}")
        if all(state is DEAD or peer in self.now.suspects for peer, state in self.states.items()):
            self._probe_due = max(self._probe_due, tick + self.config.probe_interval * self.now.factor * 3 // 2)
        if tick > self._probe_due and not self._open:
            self.report(ProbeRule.PROBES_KEEP_THEIR_PACE, f"a probe by tick {self._probe_due}", "nothing")
        if not self.config.dead_reprobe_interval or DEAD not in self.states_before.values():
            self._reprobed_at = tick
        if tick > (due := self._reprobed_at + 2 * self.config.dead_reprobe_interval):
            self.report(ProbeRule.DEAD_ARE_REPROBED, f"a Ping to a Dead member by tick {due}", "nothing")
