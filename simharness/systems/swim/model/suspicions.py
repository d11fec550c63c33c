"""Model rules for suspicion timers: when they start and stop, and when a suspect may be declared Dead.

A timer starts when a probe fails, or when another node reports a death that this node must verify.
The node keeps pinging the suspect, and sends a few final Pings, the *last calls*, just before the
timer expires. The timer is *postponed* if the suspect still sends messages, or if no member answers
at all, which suggests that this node is the one that is cut off (*isolated*).

A death must fall within a window. The start of the window is strict, because an early death may hit
a living peer. Its end leaves room for the last calls. Times are in ticks.

For example, a probe of b fails at tick 100, with a suspicion timeout of 50 and a probe timeout of 5.
Then b may be Dead from tick 150 on. A Ping from b at tick 110 makes the timer count from 120, so the
window opens at 170. An Ack from b stops the timer.

A *step* is one input of the node with its outputs. `DetectorRules` provides the node's failure
detector before and after the step (`before`, `now`), and its opinion of each member
(`states_before`, `states`). `fail` replaces `{}` with the peer's name and raises, unless the rule is
switched off. The detector's `suspects` are the peers with a running suspicion timer, which is not
the same as having the state Suspect. Its `rumours` are other nodes' claims that await verification,
and its `factor` stretches the timers while Acks are late or the node seems unhealthy.
"""

from dataclasses import dataclass

from simharness.systems.swim import probe
from simharness.systems.swim.config import MAX_INCARNATION, SwimConfig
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
    """One timer. Times are in ticks.

    A delay that the node *must* grant moves the start of the window (`postpone`). A delay that it
    *may* take only moves the end (`extra_ticks`). `counts_from` never decreases, and stays within
    one suspicion timeout of `began`.
    """

    incarnation: int
    began: int
    counts_from: int
    """The earliest tick from which the node may count the timeout."""
    pinged_at: int
    confirmations: int = 0
    """How many other nodes accuse the peer. With Lifeguard, they shorten the timeout."""
    last_calls: int = 0
    """How many Pings were late enough to count as last calls."""
    relayed_at: int | None = None
    """When a last call first went through relays, or was sent with no relay available."""
    overdue_since: int | None = None
    """The first tick at which the timeout was seen to have expired."""
    was_paused: bool = False
    """Whether this node was paused after its last calls had begun."""
    may_be_isolated: bool = False
    """Whether all members were silent for so long that the node may have postponed the timer."""

    def postpone(self, new_start: int, tick: int, config: SwimConfig) -> None:
        """Count the timeout from `new_start`, but from no later than one suspicion timeout after it began."""
        new_start = min(new_start, self.began + config.suspicion_timeout)
        if new_start <= self.counts_from:
            return
        self.counts_from = new_start
        self.overdue_since = None
        # The last calls must be repeated, unless an isolated node may have postponed its timer already.
        if self.last_calls and not self.may_be_isolated:
            self.last_calls = 0
            self.relayed_at = None
            self.pinged_at = tick

    def note_last_call(self, tick: int, *, counts_as_relayed: bool) -> None:
        self.last_calls += 1
        if counts_as_relayed and self.relayed_at is None:
            self.relayed_at = tick

    def note_pause(self, *, is_long: bool) -> None:
        """Require the relayed last call again, once, if a long pause may have lost its answer."""
        if self.last_calls and not self.was_paused:
            self.was_paused = True
            if is_long:
                self.relayed_at = None

    def extra_ticks(self, config: SwimConfig) -> int:
        """Return by how much a pause and possible isolation extend the end of the window."""
        ticks = 0
        if self.was_paused:
            ticks += config.probe_timeout
        if self.may_be_isolated:
            ticks += config.suspicion_timeout
        return ticks


class SuspicionRules(DetectorRules):
    """Mirrors the node's suspicion timers. After each step, `_suspicions` has exactly the node's suspects.

    A step is checked in this order:

    1. `_check_verdicts` judges deaths and failed probes, while the timers that ended still exist.
    2. `_check_timers` adds and removes timers to match the node.
    3. `_follow_answer` and `_advance_timers` postpone the remaining timers and check their deadlines.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._suspicions: dict[NodeId, _Suspicion] = {}
        self._pinged_incarnations: dict[int, int] = {}  # the incarnation of the target of each Ping, by sequence
        self._heard_at: dict[NodeId, int] = {}  # the last sign of life from each member
        self._death_reported_at: dict[NodeId, int] = {}  # the first report of each unverified death
        # The last Ack from any peer, and the factor that stretched the probe interval at that time.
        self._answered_at = 0
        self._answered_factor = 1

    def step(self, step: Step) -> None:
        """Check one step."""
        super().step(step)
        if step.tick_gap_ns > self.config.tick_period_ns:
            for suspicion in self._suspicions.values():
                suspicion.note_pause(is_long=self.is_long_pause(step.tick_gap_ns))
        answered = answering_peer(step)
        refuted = self._check_verdicts(step)
        self._check_timers(step, refuted, answered)
        if answered is not None:
            self._follow_answer(step.tick)
        self._advance_timers(step, answered)

    def _follow_answer(self, tick: int) -> None:
        """End a period of silence, and postpone every timer if it was long enough to mean isolation."""
        for peer in self._suspicions:
            self._excuse_isolation(peer, tick)
        self._answered_at = tick
        self._answered_factor = self.before.factor

    def _advance_timers(self, step: Step, answered: NodeId | None) -> None:
        """Apply confirmations and signs of life to the timers. At a tick, also check their deadlines."""
        heard = step.input.sender if isinstance(step.input, Ping | PingReq) else answered
        if heard is not None and heard in self.states:
            self._heard_at[heard] = step.tick

        for peer, suspicion in self._suspicions.items():
            suspicion.confirmations = len(set(self.now.accusers(peer)) - {None, self.start.node})
            is_new_or_heard = suspicion.began == step.tick or peer == heard
            if is_new_or_heard and peer in self._heard_at and peer not in self._death_reported_at:
                # Count as if both phases of the failed probe had followed the peer's last message.
                suspicion.postpone(self._heard_at[peer] + 2 * self.config.probe_timeout, step.tick, self.config)
            if isinstance(step.input, Tick):
                self._check_progress(peer, suspicion, step)

    def _highest_incarnation(self, peer: NodeId) -> int:
        rumour = self.now.rumours.get(peer)
        return max(self.incarnations.get(peer, 0), rumour.incarnation if rumour else 0)

    def _is_in_doubt(self, peer: NodeId) -> bool:
        """Return whether the node has a reason to run a timer for the peer."""
        return self.states.get(peer) is SUSPECT or peer in self._death_reported_at

    def _start_timer(self, peer: NodeId, step: Step) -> None:
        self._suspicions[peer] = _Suspicion(
            self._highest_incarnation(peer), began=step.tick, counts_from=step.tick, pinged_at=step.tick
        )
        self.history[peer].append(step)

    def _check_verdicts(self, step: Step) -> list[NodeId]:
        """Check each peer that becomes Suspect or Dead. Return the peers that have refuted their suspicion."""
        failed = []
        refuted = []
        for event in step.events:
            if isinstance(event, ProbeSent) and event.probe_kind == "direct":
                self._pinged_incarnations[event.sequence] = self._highest_incarnation(event.target)
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "indirect":
                peer = event.target
                pinged_incarnation = self._pinged_incarnations.get(event.sequence)
                if pinged_incarnation is not None and self._highest_incarnation(peer) <= pinged_incarnation:
                    failed.append(peer)
                    self._check_failed_probe(peer, step)
            elif isinstance(event, Transition):
                peer = event.peer
                suspicion = self._suspicions.get(peer)
                if event.reason == "probe-timeout" and peer not in failed:
                    self.fail(SuspicionRule.FAILED_PROBE_SUSPECTS, peer, "a failed probe of {} at this incarnation")
                if event.after == "Dead" and (isinstance(step.input, Tick) or event.reason == "suspicion-timeout"):
                    self._check_death(peer, step.tick)
                elif suspicion and (event.after == "Alive" or event.incarnation > suspicion.incarnation):
                    del self._suspicions[peer]
                    refuted.append(peer)
        return refuted

    def _check_failed_probe(self, peer: NodeId, step: Step) -> None:
        # A peer at the highest incarnation is never suspected, because it could not refute.
        if self.states.get(peer) is ALIVE and self.incarnations[peer] < MAX_INCARNATION:
            self.fail(SuspicionRule.FAILED_PROBE_SUSPECTS, peer, "{} becoming Suspect")
        if peer not in self._suspicions or self.states_before.get(peer) is ALIVE:
            self._start_timer(peer, step)

    def _check_timers(self, step: Step, refuted: list[NodeId], answered: NodeId | None) -> None:
        """Check that the node runs every required timer and no forbidden one, and adopt its set of timers."""
        rule = SuspicionRule.SUSPICION_RUNS_UNTIL_ANSWERED
        rumours = self.now.rumours.values()
        self._death_reported_at = {
            peer: self._death_reported_at.get(peer, step.tick) for peer, state, _ in rumours if state is DEAD
        }
        for peer in self._death_reported_at:
            is_new = self.before.rumours.get(peer) != self.now.rumours[peer]
            if is_new and peer not in self._suspicions and peer not in refuted:
                self._start_timer(peer, step)
        for peer in self.now.suspects:
            if peer == answered or (peer not in self._suspicions and not self._is_in_doubt(peer)):
                self.fail(rule, peer, "no timer for {}, which has answered or is not in doubt", "a running timer")
            if peer not in self._suspicions:  # a node may also time a suspicion that it has only heard of
                self._start_timer(peer, step)
        for peer in [peer for peer in self._suspicions if peer not in self.now.suspects]:
            del self._suspicions[peer]
            if peer != answered and self._is_in_doubt(peer):
                self.fail(rule, peer, "a running timer for {}")

    def _excuse_isolation(self, peer: NodeId, tick: int) -> None:
        """Postpone a timer if no member has answered for unusually long.

        Only the silence beyond two probe intervals and a probe timeout must be discounted. The node
        may discount all of it.
        """
        suspicion = self._suspicions[peer]
        config = self.config
        factor = max(self._answered_factor, self.before.factor, self.now.factor, *self.before.backoff_of.values())
        silence = tick - max(self._answered_at, suspicion.counts_from)
        excess = silence - factor * (2 * config.probe_interval + config.probe_timeout)
        if excess > 0 and self.members(ALIVE, SUSPECT, but=peer):
            suspicion.postpone(suspicion.counts_from + excess, tick, self.config)

    def _earliest_death(self, peer: NodeId) -> int:
        """Return the earliest tick of the death. After a reported death, only the last calls remain."""
        suspicion = self._suspicions[peer]
        config = self.config
        ticks = suspicion_ticks(config, suspicion.confirmations, len(self.members(ALIVE, SUSPECT, but=peer)))
        end = suspicion.counts_from + max(ticks - 1, config.suspicion_timeout * self.now.backoff)  # 1 for rounding
        return min(end, self._death_reported_at.get(peer, end))

    def _describe(self, peer: NodeId) -> str:
        suspicion = self._suspicions[peer]
        return (
            f"suspected at tick {suspicion.began}, counting from {suspicion.counts_from}; "
            f"{suspicion.confirmations} confirmations, backoff {self.now.backoff}"
        )

    def _check_progress(self, peer: NodeId, suspicion: _Suspicion, step: Step) -> None:
        """Check, at a tick, that neither the next Ping to a suspect nor its death is overdue."""
        config = self.config
        silence = step.tick - max(self._answered_at, suspicion.began)
        if silence > config.probe_interval + config.probe_timeout // 2:
            suspicion.may_be_isolated = True
        earliest_death = self._earliest_death(peer)
        # A generous bound on how long the last calls take, since the node chooses their spacing.
        last_calls_ticks = (probe.LAST_CALLS + 1) * (config.probe_timeout + probe.LAST_CALLS + 1)
        self._check_pings(peer, suspicion, step, last_calls_from=earliest_death - last_calls_ticks)

        if step.tick < earliest_death or not self._is_in_doubt(peer):
            suspicion.overdue_since = None
            return
        # A confirmation can move the expiry into the past, so the time for the last calls counts
        # from when the node could know about it.
        if suspicion.overdue_since is None:
            suspicion.overdue_since = step.tick
        deadline = suspicion.overdue_since + last_calls_ticks + suspicion.extra_ticks(config)
        if step.tick > deadline:
            expected = f"{{}} Dead by tick {deadline} ({self._describe(peer)})"
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, expected)

    def _check_pings(self, peer: NodeId, suspicion: _Suspicion, step: Step, last_calls_from: int) -> None:
        """Record this tick's Ping to a suspect, if any, and check that the Pings are frequent enough."""
        kinds = {event.probe_kind for event in step.events if isinstance(event, ProbeSent) and event.target == peer}
        if "direct" in kinds:
            self.history[peer].append(step)
            suspicion.pinged_at = step.tick
            if step.tick >= last_calls_from:
                relays = set(self.members(ALIVE)).difference(self.now.suspects)
                can_relay = self.config.indirect_ping_fanout > 0 and bool(relays)
                suspicion.note_last_call(step.tick, counts_as_relayed="indirect" in kinds or not can_relay)
        ping_due = suspicion.pinged_at + 2 * self.config.probe_interval * self.now.backoff
        if step.tick > ping_due and suspicion.last_calls < probe.LAST_CALLS and self._is_in_doubt(peer):
            self.fail(SuspicionRule.SUSPECT_IS_PINGED, peer, f"a Ping to {{}} by tick {ping_due}")

    def _check_death(self, peer: NodeId, tick: int) -> None:
        """Check that a death follows a full timeout, and last calls that had time to be answered."""
        suspicion = self._suspicions.get(peer)
        if suspicion is None:
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, "a suspicion of {} before its death")
            return
        self._excuse_isolation(peer, tick)
        end = self._earliest_death(peer)
        if tick < end:
            expected = f"{{}} Dead at tick {end} or later ({self._describe(peer)})"
            self.fail(SuspicionRule.SUSPICION_ENDS_ON_TIME, peer, expected, f"its death at tick {tick}")
        latest = tick - self.config.probe_timeout
        relayed_in_time = suspicion.relayed_at is not None and suspicion.relayed_at <= latest
        if suspicion.last_calls < probe.LAST_CALLS or not relayed_in_time:
            expected = f"{probe.LAST_CALLS} last calls to {{}}, one through relays by tick {latest}"
            if suspicion.relayed_at is None:
                seen = f"{suspicion.last_calls}, none through relays"
            else:
                seen = f"{suspicion.last_calls}, one through relays at tick {suspicion.relayed_at}"
            if suspicion.was_paused:
                seen += " since the pause"
            self.fail(SuspicionRule.LAST_CALLS_PRECEDE_DEATH, peer, expected, seen)
