"""The rules of suspicions: when one begins and ends, how the suspect is pinged, and when it is Dead.

A death has a window. Its start is strict, because an early death may hit a living peer. Its end leaves room for the last calls.
"""

from dataclasses import dataclass

from simharness.systems.swim import probe
from simharness.systems.swim.config import MAX_INCARNATION
from simharness.systems.swim.diagnostics import ProbeSent, ProbeTimedOut, Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, DEAD, SUSPECT, DetectorRules, answering_peer
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.model.steps import Start, Step, Tick
from simharness.systems.swim.model.timers import suspicion_ticks


class SuspicionRule(Rule):
    """The rules of suspicions."""

    FAILED_PROBE_SUSPECTS = (
        "A node suspects a peer exactly when a probe fails, unless the peer has raised its incarnation since the Ping."
    )
    SUSPICION_RUNS_UNTIL_ANSWERED = (
        "A suspicion timer runs from a failed probe or a reported death until the peer answers, refutes or is Dead."
    )
    SUSPECT_IS_PINGED = (
        "Until its last calls, a suspect is pinged at least once in two probe intervals, times the backoff."
    )
    LAST_CALLS_PRECEDE_DEATH = (
        "Shortly before its death a suspect gets `LAST_CALLS` Pings. One also goes through relays, has a probe timeout "
        "for its answer, and is repeated after a pause."
    )
    SUSPICION_ENDS_ON_TIME = (
        "A suspect is Dead soon after its timeout, and never before. Its messages, or the silence of all members, add "
        "up to one suspicion timeout."
    )


@dataclass
class _Suspicion:
    """One timer. Times are in ticks."""

    incarnation: int
    began: int
    counts_from: int
    """The earliest tick from which the node may count the timeout."""
    pinged_at: int
    confirmations: int = 0
    last_calls: int = 0
    relayed_at: int | None = None
    overdue_since: int | None = None
    was_paused: bool = False
    may_be_isolated: bool = False


class SuspicionRules(DetectorRules):
    """Follows each suspicion timer of the node."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._suspicions: dict[NodeId, _Suspicion] = {}
        self._pinged: dict[int, int] = {}  # the incarnation of the target of each Ping, by sequence
        self._heard_at: dict[NodeId, int] = {}
        self._reported_at: dict[NodeId, int] = {}  # the first report of each unverified death
        self._answered_at, self._answered_factor = 0, 1

    def step(self, step: Step) -> None:
        """Check one step."""
        super().step(step)
        given, answered = step.input, answering_peer(step)
        gap_ns = (given.gap_ns or 0) if isinstance(given, Tick) else 0
        for suspicion in self._suspicions.values():
            if suspicion.last_calls and not suspicion.was_paused and gap_ns > self.config.tick_period_ns:
                suspicion.was_paused = True
                suspicion.relayed_at = None if self.is_long_pause(gap_ns) else suspicion.relayed_at
        self._check_timers(step, self._check_verdicts(step), answered)
        if answered is not None:
            for peer in self._suspicions:
                self._excuse_isolation(peer, step.tick)
            self._answered_at, self._answered_factor = step.tick, self.before.factor
        if (heard := given.sender if isinstance(given, Ping | PingReq) else answered) and heard in self.states:
            self._heard_at[heard] = step.tick
        for peer, suspicion in self._suspicions.items():
            suspicion.confirmations = len(set(self.now.accusers(peer)) - {None, self.start.node})
            if (
                peer in self._heard_at
                and peer not in self._reported_at
                and (peer == heard or suspicion.began == step.tick)
            ):
                # As if both phases of the failed probe had followed the last message.
                self._postpone(suspicion, self._heard_at[peer] + 2 * self.config.probe_timeout, step.tick)
            if isinstance(given, Tick):
                self._check_progress(peer, suspicion, step)

    def _incarnation(self, peer: NodeId) -> int:
        rumour = self.now.rumours.get(peer)
        return max(self.incarnations.get(peer, 0), rumour.incarnation if rumour else 0)

    def _is_in_doubt(self, peer: NodeId) -> bool:
        return self.states.get(peer) is SUSPECT or peer in self._reported_at

    def _begin(self, peer: NodeId, step: Step) -> None:
        self._suspicions[peer] = _Suspicion(self._incarnation(peer), step.tick, step.tick, step.tick)
        self.history[peer].append(step)

    def _check_verdicts(self, step: Step) -> list[NodeId]:
        """Check each peer that becomes Suspect or Dead. Return the peers that have refuted their suspicion."""
        failed, refuted = [], []
        for event in step.events:
            if isinstance(event, ProbeSent) and event.probe_kind == "direct":
                self._pinged[event.sequence] = self._incarnation(event.target)
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "indirect":
                if self._incarnation(peer := event.target) <= self._pinged.get(event.sequence, -1):
                    failed.append(peer)
                    self._check_failed_probe(peer, step)
            elif isinstance(event, Transition):
                suspicion = self._suspicions.get(peer := event.peer)
                if event.reason == "probe-timeout" and peer not in failed:
                    self.fail(SuspicionRule.FAILED_PROBE_SUSPECTS, peer, "a failed probe of {} at this incarnation")
                if event.after == "Dead" and (isinstance(step.input, Tick) or event.reason == "suspicion-timeout"):
                    self._check_death(peer, step.tick)
                elif suspicion and (event.after == "Alive" or event.incarnation > suspicion.incarnation):
                    del self._suspicions[peer]
                    refuted.append(peer)
        return refuted

    def _check_failed_probe(self, peer: NodeId, step: Step) -> None:
        if self.states.get(peer) is ALIVE and self.incarnations[peer] < MAX_INCARNATION:  # else it could not refute
            self.fail(SuspicionRule.FAILED_PROBE_SUSPECTS, peer, "{} becoming Suspect")
        if peer not in self._suspicions or self.states_before.get(peer) is ALIVE:
            self._begin(peer, step)

    def _check_timers(self, step: Step, refuted: list[NodeId], answered: NodeId | None) -> None:
        rule, rumours = SuspicionRule.SUSPICION_RUNS_UNTIL_ANSWERED, self.now.rumours.values()
        self._reported_at = {
            peer: self._reported_at.get(peer, step.tick) for peer, state, _ in rumours if state is DEAD
        }
        for peer in self._reported_at:
            is_new = self.before.rumours.get(peer) != self.now.rumours[peer]
            if is_new and peer not in self._suspicions and peer not in refuted:
                self._begin(peer, step)
        for peer in self.now.suspects:
            if peer == answered or (peer not in self._suspicions and not self._is_in_doubt(peer)):
                self.fail(rule, peer, "no timer for {}, which has answered or is not in doubt", "a running timer")
            if peer not in self._suspicions:  # a node may also time a suspicion that it has only heard of
                self._begin(peer, step)
        for peer in [peer for peer in self._suspicions if peer not in self.now.suspects]:
            del self._suspicions[peer]
            if peer != answered and self._is_in_doubt(peer):
                self.fail(rule, peer, "a running timer for {}")

    def _postpone(self, suspicion: _Suspicion, to: int, tick: int) -> None:
        if (to := min(to, suspicion.began + self.config.suspicion_timeout)) > suspicion.counts_from:
            suspicion.counts_from, suspicion.overdue_since = to, None
            if suspicion.last_calls and not suspicion.may_be_isolated:  # else the node may count from later already
                suspicion.last_calls, suspicion.relayed_at, suspicion.pinged_at = 0, None, tick

    def _excuse_isolation(self, peer: NodeId, tick: int) -> None:
        """Do not count the silence of all members beyond two probe intervals and a timeout. The node may excuse all of it."""
        suspicion, config = self._suspicions[peer], self.config
        factor = max(self._answered_factor, self.before.factor, self.now.factor, *self.before.backoff_of.values())
        silence = tick - max(self._answered_at, suspicion.counts_from)
        excess = silence - factor * (2 * config.probe_interval + config.probe_timeout)
        if excess > 0 and self.members(ALIVE, SUSPECT, but=peer):
            self._postpone(suspicion, suspicion.counts_from + excess, tick)

    def _end(self, peer: NodeId) -> int:
        """Return the earliest tick of the death. After a reported death, only the last calls remain."""
        suspicion, config = self._suspicions[peer], self.config
        ticks = suspicion_ticks(config, suspicion.confirmations, len(self.members(ALIVE, SUSPECT, but=peer)))
        end = suspicion.counts_from + max(ticks - 1, config.suspicion_timeout * self.now.backoff)  # 1 for rounding
        return min(end, self._reported_at.get(peer, end))

    def _describe(self, peer: NodeId) -> str:
        suspicion = self._suspicions[peer]
        return (
            f"suspected at tick {suspicion.began}, counting from {suspicion.counts_from}; "
            f"{suspicion.confirmations} confirmations, backoff {self.now.backoff}"
        )

    def _check_progress(self, peer: NodeId, suspicion: _Suspicion, step: Step) -> None:
        config, tick, end = self.config, step.tick, self._end(peer)
        calls_ticks = (probe.LAST_CALLS + 1) * (config.probe_timeout + probe.LAST_CALLS + 1)
        if tick - max(self._answered_at, suspicion.began) > config.probe_interval + config.probe_timeout // 2:
            suspicion.may_be_isolated = True
        kinds = {event.probe_kind for event in step.events if isinstance(event, ProbeSent) and event.target == peer}
        if "direct" in kinds:
            self.history[peer].append(step)
            suspicion.pinged_at = tick
            if tick >= end - calls_ticks:
                suspicion.last_calls += 1
                has_relay = config.indirect_ping_fanout and set(self.members(ALIVE)).difference(self.now.suspects)
                if suspicion.relayed_at is None and ("indirect" in kinds or not has_relay):
                    suspicion.relayed_at = tick
        ping_due = suspicion.pinged_at + 2 * config.probe_interval * self.now.backoff
        if tick > ping_due and suspicion.last_calls < probe.LAST_CALLS and self._is_in_doubt(peer):
            self.fail(SuspicionRule.SUSPECT_IS_PINGED, peer, f"a Ping to {{}} by tick {ping_due}")
        # A confirmation can move the end into the past, so the time for the last calls counts from when that is known.
        suspicion.overdue_since = (suspicion.overdue_since or tick) if tick >= end and self._is_in_doubt(peer) else None
        due = (suspicion.overdue_since or tick) + calls_ticks + suspicion.was_paused * config.probe_timeout
        if tick > (due := due + suspicion.may_be_isolated * config.suspicion_timeout):
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, f"{{}} Dead by tick {due} ({self._describe(peer)})")

    def _check_death(self, peer: NodeId, tick: int) -> None:
        if (suspicion := self._suspicions.get(peer)) is None:
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, "a suspicion of {} before its death")
            return
        self._excuse_isolation(peer, tick)
        if tick < (end := self._end(peer)):
            expected = f"{{}} Dead at tick {end} or later ({self._describe(peer)})"
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, expected, f"its death at tick {tick}")
        latest = tick - self.config.probe_timeout
        if suspicion.last_calls < probe.LAST_CALLS or (suspicion.relayed_at or tick) > latest:
            expected = f"{probe.LAST_CALLS} last calls to {{}}, one through relays by tick {latest}"
            relayed = (
                f"one through relays at tick {suspicion.relayed_at}" if suspicion.relayed_at else "none through relays"
            )
            seen = f"{suspicion.last_calls}, {relayed}{' since the pause' * suspicion.was_paused}"
            self.fail(SuspicionRule.LAST_CALLS_PRECEDE_DEATH, peer, expected, seen)
