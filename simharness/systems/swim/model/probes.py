"""The rules of a node's own probes: who is pinged when, which Ack counts, and when a peer becomes Suspect or Dead.

The inputs determine all of this to the tick. So each step yields a list of duties, and the node must do exactly these.
"""

from dataclasses import dataclass
from itertools import zip_longest
from typing import Final, NamedTuple

from simharness.systems.swim.config import MAX_INCARNATION
from simharness.systems.swim.diagnostics import IncarnationBumped, ProbeAcked, ProbeSent, ProbeTimedOut, Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectAck, IndirectNack, JoinRequest, JoinResponse, Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, DEAD, SUSPECT, Evidence, Opinion
from simharness.systems.swim.model.gossip import Claim, gossip_of
from simharness.systems.swim.model.rules import Broken, Rule, Rules
from simharness.systems.swim.model.steps import FailedSend, Start, Step, Tick
from simharness.systems.swim.model.suspicions import LAST_CALLS, Pace, Suspicion, last_call_lead


class ProbeRule(Rule):
    """The rules of probes and suspicions."""

    PROBES_GO_ROUND = (
        "In each probe interval a node probes the next living member that it does not suspect, one probe at a time."
    )
    DOUBT_DEMANDS_A_PROBE = (
        "After a failed send or a doubtful rumour, a node probes that peer before the next one of the round."
    )
    DEAD_ARE_REPROBED = "In each reprobe interval a node pings one Dead member, in turn."
    PAUSE_REPEATS_THE_PROBE = "After its own pause a node starts the open probe again, but only once."
    ACK_ANSWERS_ITS_PROBE = (
        "A probe ends with the first Ack that has its target and sequence; a relayed Ack counts in the second phase."
    )
    PROBE_TIMES_OUT_ON_TIME = (
        "Each phase of a probe lasts one probe timeout, times the backoff or the health score plus one."
    )
    RELAYS_ARE_ASKED = (
        "A probe's second phase and the last call ask `indirect_ping_fanout` other living members, in rotation."
    )
    FAILED_PROBE_SUSPECTS = (
        "A node suspects a peer exactly when a probe fails, unless the peer has raised its incarnation since the Ping."
    )
    SUSPECT_IS_PINGED = (
        "A node pings a suspect once per probe interval times the backoff, and 1.5 and 1 probe timeouts before the end."
    )
    SUSPICION_ENDS_ON_TIME = "A suspect is Dead exactly when its time is over and its last call is a probe timeout old."
    PROBES_ARE_REPORTED = "A node reports each Ping and PingReq of its own probes as sent."


_CAUSES_FIRST: Final = (
    (ProbeRule.ACK_ANSWERS_ITS_PROBE, ProbeRule.PROBE_TIMES_OUT_ON_TIME),
    (ProbeRule.FAILED_PROBE_SUSPECTS, ProbeRule.SUSPICION_ENDS_ON_TIME),
    (
        ProbeRule.PROBES_GO_ROUND,
        ProbeRule.DOUBT_DEMANDS_A_PROBE,
        ProbeRule.DEAD_ARE_REPROBED,
        ProbeRule.PAUSE_REPEATS_THE_PROBE,
        ProbeRule.SUSPECT_IS_PINGED,
    ),
    (ProbeRule.RELAYS_ARE_ASKED,),
)
"""The order of comparison. A wrong timeout also changes the Pings of its tick, and the report must name the cause."""


class _Act(NamedTuple):
    """Something that a node does or must do. Two acts are the same if their `text` is."""

    rule: Rule
    text: str
    peer: NodeId
    reason: str = ""


@dataclass
class _Probe:
    """The open probe."""

    target: NodeId
    sequence: int
    incarnation: int
    since: int
    """The tick at which the current phase began."""
    is_repeated: bool
    silent: list[NodeId] | None = None
    """In the second phase: the relays that sent no nack, or the target if there is no relay."""


class ProbeRules(Rules):
    """Derives the duties of each step, and compares them with what the node did."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._own, self._config, self._name = start.node, start.config, start.directory.name
        self._evidence = Evidence(self._own, self._config, dict(start.members))
        self._pace = Pace(self._config)
        self._tick = self._sequence = self._reprobes = 0
        self._probe: _Probe | None = None
        self._last_target = self._last_of_round = self._own
        self._round_at = self._config.probe_interval
        self._demands: list[NodeId] = []
        self._timed_out: dict[NodeId, int] = {}  # the sequence of each peer's latest Ping that had no Ack in time
        self._heard_at: dict[NodeId, int] = {}
        self._last_answer = 0, 1  # the tick of the latest Ack of any peer, and the factor of the interval before it
        self._suspicions: dict[NodeId, Suspicion] = {}
        self._duties: list[_Act] = []
        self._deaths: list[_Act] = []
        self._history: dict[NodeId, list[Step]] = {}

    def step(self, step: Step) -> None:
        """Check one step, and the ticks that the node has skipped before it.

        Raises:
            Broken: If the node did not do exactly its duties.
        """
        while self._tick < step.tick - 1:
            self._pass_tick(was_paused=False)
            self._compare([])
        self._pace.add_to_score(sum(isinstance(event, IncarnationBumped) for event in step.events))
        if isinstance(step.input, Tick):
            self._pass_tick(was_paused=(step.input.gap_ns or 0) > 2 * self._config.tick_period_ns)
        elif isinstance(step.input, FailedSend):
            self._send_failed(step.input.to)
        else:
            self._receive(step)
        acts = self._acts(step)
        self._compare(acts)
        self._check_reports(step)
        for peer in dict.fromkeys(act.peer for act in acts):
            self._remember(peer, step)

    # --- the comparison -----------------------------------------------------------------------------------------------

    def _acts(self, step: Step) -> list[_Act]:
        """Return what the node did: the ends of phases and the verdicts first, then its messages."""
        acts = []
        for event in step.events:
            if isinstance(event, ProbeAcked):
                acts.append(self._acked(event.target, event.sequence, event.probe_kind))
            elif isinstance(event, ProbeTimedOut):
                acts.append(self._expired(event.target, event.sequence, event.probe_kind, event.budget_ticks))
            elif isinstance(event, Transition) and self._is_verdict(step, event):
                acts.append(self._verdict(event.peer, event.after))
        for to, message in self._own_probes(step):
            if isinstance(message, PingReq):
                acts.append(self._request(to, message.target, message.sequence, nack=message.nack))
            elif isinstance(step.input, FailedSend):
                acts.append(self._ping(ProbeRule.DOUBT_DEMANDS_A_PROBE, to, message.sequence))
            else:
                rule = (
                    ProbeRule.SUSPECT_IS_PINGED
                    if to in self._suspicions
                    else ProbeRule.DEAD_ARE_REPROBED
                    if self._evidence.state(to) is DEAD
                    else ProbeRule.PROBES_GO_ROUND
                )
                acts.append(self._ping(rule, to, message.sequence))
        return acts

    @staticmethod
    def _is_verdict(step: Step, event: Transition) -> bool:
        is_verified_death = isinstance(step.input, Tick) and event.after == "Dead"
        return is_verified_death or event.reason in ("probe-timeout", "suspicion-timeout")

    @staticmethod
    def _own_probes(step: Step) -> list[tuple[NodeId, Ping | PingReq]]:
        """Return the Pings and PingReqs of a step, except a Ping for another node."""
        if isinstance(step.input, PingReq):
            return []
        return [(to, message) for to, message in step.sent if isinstance(message, Ping | PingReq)]

    def _compare(self, acts: list[_Act]) -> None:
        duties, self._duties = self._duties, []
        if not duties and not acts:
            return
        for rules in _CAUSES_FIRST:
            due, done = ([act for act in both if act.rule in rules] for both in (duties, acts))
            for duty, act in zip_longest(due, done):
                if duty is None or act is None or duty.text != act.text:
                    raise self._broken(duty, act)

    def _broken(self, duty: _Act | None, act: _Act | None) -> Broken:
        rule, _, peer, reason = duty or act or _Act(ProbeRule.PROBES_GO_ROUND, "", self._own)
        facts = [reason] if reason else []
        if suspicion := self._suspicions.get(peer):
            end = suspicion.end(self._config, self._evidence, self._pace)
            facts.append(f"the suspicion runs from tick {suspicion.began} to {end}")
        facts.append(f"backoff {self._pace.backoff}, health score {self._pace.score}")
        expected = f"{duty.text if duty else 'nothing'} at tick {self._tick} ({'; '.join(facts)})"
        return Broken(rule, expected, act.text if act else "nothing", self._history.get(peer, []))

    def _check_reports(self, step: Step) -> None:
        sent = [
            (message.target, message.sequence, "indirect")
            if isinstance(message, PingReq)
            else (to, message.sequence, "direct")
            for to, message in self._own_probes(step)
        ]
        reported = [(e.target, e.sequence, e.probe_kind) for e in step.events if isinstance(e, ProbeSent)]
        if sent != reported:
            raise Broken(ProbeRule.PROBES_ARE_REPORTED, self.show(sent), self.show(reported))

    def _remember(self, peer: NodeId, step: Step) -> None:
        """Keep the latest steps that concern a peer, for the report."""
        self._history[peer] = [*(other for other in self._history.get(peer, [])[-4:] if other is not step), step]

    def _ping(self, rule: Rule, to: NodeId, sequence: int) -> _Act:
        return _Act(rule, f"Ping {sequence} to {self._name(to)}", to)

    def _request(self, relay: NodeId, target: NodeId, sequence: int, *, nack: bool) -> _Act:
        text = f"PingReq {sequence} for {self._name(target)} to {self._name(relay)}"
        return _Act(ProbeRule.RELAYS_ARE_ASKED, f"{text} that asks for a nack" if nack else text, target)

    def _acked(self, target: NodeId, sequence: int, phase: str) -> _Act:
        return _Act(
            ProbeRule.ACK_ANSWERS_ITS_PROBE,
            f"the end of probe {sequence} of {self._name(target)} in its {phase} phase",
            target,
        )

    def _expired(self, target: NodeId, sequence: int, phase: str, ticks: int) -> _Act:
        return _Act(
            ProbeRule.PROBE_TIMES_OUT_ON_TIME,
            f"the {phase} timeout of probe {sequence} of {self._name(target)} after {ticks} ticks",
            target,
        )

    def _verdict(self, peer: NodeId, state: str) -> _Act:
        return _Act(
            ProbeRule.SUSPICION_ENDS_ON_TIME if state == "Dead" else ProbeRule.FAILED_PROBE_SUSPECTS,
            f"{self._name(peer)} becoming {state}",
            peer,
        )

    # --- duties of a tick ---------------------------------------------------------------------------------------------

    def _pass_tick(self, *, was_paused: bool) -> None:
        self._tick += 1
        interrupted = self._resume() if was_paused else None
        for peer in self._evidence.uncontradicted(self._tick):
            self._believe_rumour(peer)
        failed = self._end_phase()
        verified = [peer for peer in list(self._suspicions) if self._follow_suspicion(self._suspicions[peer])]
        if interrupted is not None:
            self._open_probe(ProbeRule.PAUSE_REPEATS_THE_PROBE, interrupted, "the node was paused")
        elif self._probe is None:
            self._open_next_probe()
        self._reprobe()
        # These opinions change at the end of the tick, so the choice of targets and relays does not see them.
        if failed is not None:
            self._suspect(failed)
        for peer in verified:
            self._believe_rumour(peer)
        self._duties += self._deaths
        self._deaths = []

    def _resume(self) -> NodeId | None:
        """Return the target of the probe that must be repeated after a pause."""
        for suspicion in self._suspicions.values():
            suspicion.pause()
        if self._probe is None or self._probe.is_repeated:
            return None
        target, self._probe = self._probe.target, None
        return target

    def _end_phase(self) -> NodeId | None:
        """End the phase of the open probe if its time is over. Return the target if it must be suspected."""
        probe = self._probe
        if probe is None or self._tick - probe.since < (timeout := self._pace.timeout(probe.target)):
            return None
        target, phase = probe.target, "direct" if probe.silent is None else "indirect"
        self._duties.append(self._expired(target, probe.sequence, phase, timeout))
        if probe.silent is None:
            self._timed_out[target] = probe.sequence
            probe.since, probe.silent = self._tick, self._ask_relays(target, probe.sequence) or [target]
            return None
        self._probe = None
        self._pace.add_to_score(len(probe.silent))
        if self._evidence.incarnation(target) > probe.incarnation:
            self._demand(target)
            return None
        if target not in self._suspicions or self._evidence.state(target) is ALIVE:
            self._begin_suspicion(target)
            self._excuse_until_heard(target)
        return target

    def _ask_relays(self, target: NodeId, sequence: int) -> list[NodeId]:
        others = [peer for peer in self._evidence.living() if peer != target]
        first = self._tick % len(others) if others else 0
        relays = (others[first:] + others[:first])[: self._config.indirect_ping_fanout]
        nack = self._config.lifeguard is not None
        self._duties += [self._request(relay, target, sequence, nack=nack) for relay in relays]
        return relays

    def _open_next_probe(self) -> None:
        while self._demands:
            if self._evidence.state(peer := self._demands.pop(0)) is not DEAD:
                self._open_probe(ProbeRule.DOUBT_DEMANDS_A_PROBE, peer, "this probe was demanded first")
                return
        if self._tick >= self._round_at:
            self._round_at = self._tick + self._config.probe_interval * self._pace.factor
            peers = [peer for peer in self._evidence.living() if peer not in self._suspicions]
            if peers:
                previous = self._last_of_round
                self._last_of_round = next((peer for peer in peers if peer > previous), peers[0])
                self._open_probe(
                    ProbeRule.PROBES_GO_ROUND,
                    self._last_of_round,
                    f"it follows {self._name(previous)} in the order of ids",
                )

    def _open_probe(self, rule: Rule, target: NodeId, reason: str, delay: int = 0) -> None:
        self._must_ping(rule, target, reason)
        incarnation = self._evidence.incarnation(target)
        self._probe = _Probe(
            target,
            self._sequence,
            incarnation,
            self._tick + delay,
            is_repeated=rule is ProbeRule.PAUSE_REPEATS_THE_PROBE,
        )
        self._last_target = target

    def _must_ping(self, rule: Rule, to: NodeId, reason: str) -> None:
        self._sequence += 1
        self._duties.append(self._ping(rule, to, self._sequence)._replace(reason=reason))

    def _reprobe(self) -> None:
        interval = self._config.dead_reprobe_interval
        if interval and self._tick % interval == 0 and (dead := self._evidence.dead()):
            self._must_ping(
                ProbeRule.DEAD_ARE_REPROBED, dead[self._reprobes % len(dead)], f"{len(dead)} members are Dead"
            )
            self._reprobes += 1

    # --- suspicions ---------------------------------------------------------------------------------------------------

    def _begin_suspicion(self, peer: NodeId) -> None:
        self._suspicions[peer] = Suspicion(peer, self._evidence.incarnation(peer), self._tick, self._tick)

    def _suspect(self, peer: NodeId) -> None:
        if peer not in self._evidence.death_reported_at:
            self._believe_rumour(peer)
        incarnation, state = self._evidence.opinions[peer]
        self._evidence.accuse(peer, incarnation, self._own)
        if state is ALIVE and incarnation < MAX_INCARNATION:  # the highest incarnation could not refute it
            self._duties.append(self._verdict(peer, "Suspect"))
            self._adopt(peer, (incarnation, SUSPECT))

    def _follow_suspicion(self, suspicion: Suspicion) -> bool:
        """Add the duty that a suspicion has at this tick. Return whether it has verified the rumour of a death."""
        config, peer, evidence = self._config, suspicion.peer, self._evidence
        end, waited = suspicion.end(config, evidence, self._pace), self._tick - suspicion.pinged_at
        if suspicion.last_calls < LAST_CALLS:
            is_last_call = self._tick >= end - last_call_lead(config, suspicion.last_calls)
            if is_last_call or waited >= config.probe_interval * self._pace.backoff:
                self._must_ping(
                    ProbeRule.SUSPECT_IS_PINGED,
                    peer,
                    "a last call is due" if is_last_call else "a probe interval has passed",
                )
                suspicion.pinged_at = self._tick
                suspicion.last_calls += is_last_call
                if suspicion.last_calls == LAST_CALLS:
                    self._ask_relays(peer, self._sequence)
            return False
        if self._tick < end or waited < config.probe_timeout:
            return False
        self._excuse_isolation(suspicion)
        if suspicion.last_calls < LAST_CALLS:
            return False
        del self._suspicions[peer]
        death = self._verdict(peer, "Dead")._replace(reason=f"the suspicion ran from tick {suspicion.began} to {end}")
        if peer in evidence.death_reported_at:
            self._deaths.append(death)
            return True
        if evidence.state(peer) is SUSPECT:
            self._deaths.append(death)
            self._adopt(peer, (evidence.opinions[peer][0], DEAD))
            if self._probe is not None and self._probe.target == peer:
                self._probe = None
        return False

    def _excuse_isolation(self, suspicion: Suspicion) -> None:
        """Do not count a time in which no member answered, if it is longer than one interval and one timeout."""
        answered_at, factor = self._last_answer
        silence = self._tick - max(answered_at, suspicion.counts_from)
        normal = self._config.probe_interval * max(factor, self._pace.factor) + self._pace.timeout(self._last_target)
        if silence > normal and len(self._evidence.living()) > 1:
            suspicion.excuse(silence, self._config)

    def _excuse_until_heard(self, peer: NodeId) -> None:
        """Count a suspicion as if both phases of its probe had followed the last message of the peer."""
        suspicion = self._suspicions.get(peer)
        if suspicion is not None and peer in self._heard_at and peer not in self._evidence.death_reported_at:
            failed_at = self._heard_at[peer] + 2 * self._config.probe_timeout
            suspicion.excuse(failed_at - suspicion.counts_from, self._config)

    def _believe_rumour(self, peer: NodeId) -> None:
        if (rumour := self._evidence.drop_rumour(peer)) is not None:
            self._adopt(peer, rumour)

    def _adopt(self, peer: NodeId, opinion: Opinion) -> None:
        """Take an opinion. A higher incarnation, or the news that the peer is Alive, ends its suspicion."""
        has_won, suspicion = self._evidence.adopt(peer, opinion), self._suspicions.get(peer)
        if has_won and suspicion is not None and (opinion[1] is ALIVE or opinion[0] > suspicion.incarnation):
            del self._suspicions[peer]

    # --- duties of other inputs ---------------------------------------------------------------------------------------

    def _demand(self, peer: NodeId) -> None:
        if peer not in self._demands and (self._probe is None or self._probe.target != peer):
            self._demands.append(peer)

    def _send_failed(self, peer: NodeId) -> None:
        if self._evidence.state(peer) in (None, DEAD) or peer in self._demands:
            return
        if self._probe is None:  # part of the current tick has passed, so the timeout counts from the next one
            self._open_probe(ProbeRule.DOUBT_DEMANDS_A_PROBE, peer, "a send to it failed", delay=1)
        else:
            self._demand(peer)

    def _receive(self, step: Step) -> None:
        message, probe = step.input, self._probe
        self._take_claims(step)
        if isinstance(message, Ping | JoinRequest):
            self._adopt(message.sender, (0, ALIVE))
        if isinstance(message, Ping | PingReq):
            self._sequence += isinstance(message, PingReq)  # the Ping for the other node takes a sequence
            self._hear(message.sender)
        elif isinstance(message, Ack):
            self._answer(message.sender, message.sequence, step, is_relayed=False)
        elif isinstance(message, IndirectAck):
            self._answer(message.target, message.sequence, step, is_relayed=True)
        elif isinstance(message, IndirectNack) and probe is not None:
            is_for_probe = (message.target, message.sequence) == (probe.target, probe.sequence)
            if is_for_probe and probe.silent is not None:
                probe.silent = [relay for relay in probe.silent if relay != message.sender]

    def _take_claims(self, step: Step) -> None:
        message = step.input
        listed = [Claim(*record) for record in message.members] if isinstance(message, JoinResponse) else []
        for peer, state, incarnation, accuser in listed or gossip_of(message).claims:
            if incarnation + (state is not ALIVE) > MAX_INCARNATION:  # such a claim is refused
                continue
            if state is SUSPECT:
                self._evidence.accuse(peer, incarnation, accuser)
            is_leave = state is DEAD and isinstance(message, Ping | Ack | PingReq) and peer == message.sender
            if is_leave or not self._evidence.hold(peer, (incarnation, state), self._tick):
                self._adopt(peer, (incarnation, state))
                continue
            self._remember(peer, step)
            if peer not in self._evidence.death_reported_at:
                self._demand(peer)
            elif peer not in self._suspicions:
                self._begin_suspicion(peer)

    def _hear(self, peer: NodeId) -> None:
        if peer in self._evidence.opinions:
            self._heard_at[peer] = self._tick
            self._excuse_until_heard(peer)

    def _answer(self, peer: NodeId, sequence: int, step: Step, *, is_relayed: bool) -> None:
        """Follow an Ack. Whatever its sequence, it ends the suspicion of its peer."""
        self._remember(peer, step)
        self._evidence.answered(peer, self._tick)
        self._suspicions.pop(peer, None)
        for suspicion in self._suspicions.values():
            self._excuse_isolation(suspicion)
        self._last_answer = self._tick, self._pace.factor
        self._hear(peer)
        if not is_relayed and sequence <= self._timed_out.get(peer, -1):
            del self._timed_out[peer]
            self._pace.late_ack(peer)
        probe = self._probe
        if probe is None or (peer, sequence) != (probe.target, probe.sequence) or (is_relayed and probe.silent is None):
            return
        self._duties.append(self._acked(peer, sequence, "direct" if probe.silent is None else "indirect"))
        self._probe = None
        self._pace.add_to_score(-1)
        if probe.silent is None:
            self._pace.timely_ack(peer, self._tick - probe.since)
