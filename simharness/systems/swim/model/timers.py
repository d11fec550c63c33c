"""The rules of what stretches a node's timers: the backoff, and Lifeguard's health score and confirmations."""

from collections import defaultdict
from decimal import Decimal
from typing import Final

from simharness.systems.swim import lifeguard
from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.diagnostics import IncarnationBumped, ProbeAcked, ProbeTimedOut
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectNack, Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, SUSPECT, DetectorRules, accusations_in
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.model.steps import Start, Step

_LOG: Final = {n: int(Decimal(n).ln() * 2**40) for n in range(1, 18)}
"""Scaled logarithms. The settings allow at most 16 confirmations."""

_Key = tuple[NodeId, int]
"""A peer, with a sequence or an incarnation."""


class TimerRule(Rule):
    """The rules of the backoff and of Lifeguard."""

    LATE_ACK_RAISES_BACKOFF = (
        "A late Ack raises the backoff of the node and of that peer, up to `MAX_BACKOFF`. Only an Ack in time lowers "
        "them."
    )
    HEALTH_FOLLOWS_PROBES = (
        "The health score falls with an answered probe. It rises with a refutation, and with a failed probe unless all "
        "relays sent nacks."
    )
    EACH_ACCUSER_CONFIRMS_ONCE = (
        "Each node that has accused a suspect at its current incarnation counts once, until there are enough "
        "confirmations."
    )
    CONFIRMATIONS_SHORTEN_SUSPICION = (
        "With Lifeguard, the suspicion timeout falls from its maximum with the logarithm of the confirmations by other "
        "nodes."
    )


def suspicion_ticks(config: SwimConfig, confirmations: int, witnesses: int) -> int:
    """Return the suspicion timeout of the Lifeguard paper. `witnesses` is the number of members that could confirm."""
    shortest = config.suspicion_timeout
    if config.lifeguard is None or (wanted := min(config.lifeguard.confirmations, witnesses)) < 1:
        return shortest
    longest = shortest * config.lifeguard.max_suspicion_factor
    return longest - (longest - shortest) * _LOG[min(confirmations, wanted) + 1] // _LOG[wanted + 1]


class TimerRules(DetectorRules):
    """Checks each change of the factors that the other rules take as given."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._sent_at: dict[int, int] = {}  # the tick of each Ping, by sequence
        self._timed_out: dict[NodeId, int] = {}  # the sequence of each peer's latest Ping without an Ack in time
        self._silent: dict[_Key, set[NodeId]] = {}  # the relays of each probe that have sent no nack
        self._accused_at: dict[NodeId, int] = {}  # the highest accused incarnation
        self._may_count: defaultdict[_Key, set[NodeId]] = defaultdict(lambda: {start.node})
        self._must_count: defaultdict[_Key, set[NodeId]] = defaultdict(set)

    def step(self, step: Step) -> None:
        """Check one step."""
        super().step(step)
        self._check_health(step)
        self._check_backoff(step)
        if self.config.lifeguard is not None:
            self._check_accusers(step, self.config.lifeguard.confirmations)

    def _expect(self, rule: Rule, what: str, before: int, now: int, bounds: tuple[int, int]) -> None:
        if not bounds[0] <= now <= bounds[1]:
            allowed = " to ".join(map(str, dict.fromkeys(bounds)))
            self.report(rule, f"{what} of {allowed} (it was {before})", str(now))

    def _check_health(self, step: Step) -> None:
        maximum = self.config.lifeguard.max_health_score if self.config.lifeguard else 0
        low = high = self.before.score
        if isinstance(nack := step.input, IndirectNack):
            self._silent.get((nack.target, nack.sequence), set()).discard(nack.sender)
        for event in step.events:
            if isinstance(event, IncarnationBumped):
                low, high = min(low + 1, maximum), min(high + 1, maximum)
            elif isinstance(event, ProbeAcked):
                low, high = max(low - 1, 0), max(high - 1, 0)
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "direct":
                relays = {to for to, sent in step.sent if isinstance(sent, PingReq) and sent.sequence == event.sequence}
                self._silent[event.target, event.sequence] = relays or {event.target}
                self._timed_out[event.target] = event.sequence
            elif isinstance(event, ProbeTimedOut) and (silent := self._silent.pop((event.target, event.sequence), ())):
                low, high = min(low + 1, maximum), min(high + 1 + len(silent), maximum)
        self._expect(TimerRule.HEALTH_FOLLOWS_PROBES, "a health score", self.before.score, self.now.score, (low, high))

    def _check_backoff(self, step: Step) -> None:
        ack, before, now = step.input, self.before, self.now
        peer = ack.sender if isinstance(ack, Ack) else self.start.node
        own, of_peer = before.backoff, before.backoff_of.get(peer, 1)
        bounds = [(own, own), (of_peer, of_peer)]
        if isinstance(ack, Ack) and ack.sequence <= self._timed_out.get(peer, -1):
            del self._timed_out[peer]
            bounds = [(min(old + 1, lifeguard.MAX_BACKOFF), lifeguard.MAX_BACKOFF) for old in (own, of_peer)]
        elif any(isinstance(event, ProbeAcked) and event.probe_kind == "direct" for event in step.events):
            # A distant peer may still need its longer timeout, unless it has answered within the shortest one.
            is_near = (
                isinstance(ack, Ack) and step.tick - self._sent_at.get(ack.sequence, 0) < self.config.probe_timeout
            )
            bounds = [(1, max(1, own - 1)), (1, max(1, of_peer - is_near))]
        self._sent_at |= {sent.sequence: step.tick for _, sent in step.sent if isinstance(sent, Ping)}
        rule = TimerRule.LATE_ACK_RAISES_BACKOFF
        self._expect(rule, "a backoff", own, now.backoff, bounds[0])
        self._expect(rule, "a backoff for this peer", of_peer, now.backoff_of.get(peer, 1), bounds[1])
        for other in self.members(ALIVE, SUSPECT, but=peer) if before.backoff_of != now.backoff_of else ():
            old = before.backoff_of.get(other, 1)
            self._expect(rule, f"a backoff for {self.show(other)}", old, now.backoff_of.get(other, 1), (old, old))

    def _check_accusers(self, step: Step, enough: int) -> None:
        for peer, state, incarnation, accuser in accusations_in(step):
            if state is SUSPECT and accuser is not None and peer in self.states:
                self.history[peer].append(step)
                self._accused_at[peer] = max(incarnation, self._accused_at.get(peer, 0))
                self._may_count[peer, incarnation].add(accuser)
                if peer in self.states_before and (self.incarnations[peer], self.states[peer]) == (incarnation, state):
                    self._must_count[peer, incarnation].add(accuser)
        for peer in self.members(SUSPECT):
            key = peer, self.incarnations[peer]
            counted = [accuser for accuser in self.now.accusers(peer) if accuser is not None]
            confirmations = len(set(counted) - {self.start.node})
            needs_more = confirmations < enough and self._accused_at.get(peer) == key[1]
            lacks_one = needs_more and not self._must_count[key].issubset(counted)
            if lacks_one or len(self._may_count[key].intersection(counted)) < len(counted):
                expected = f"each accuser of {{}} at incarnation {key[1]} once"
                self.fail(TimerRule.EACH_ACCUSER_CONFIRMS_ONCE, peer, expected, f"the accusers {self.show(counted)}")
                continue
            ticks = suspicion_ticks(self.config, confirmations, len(self.members(ALIVE, SUSPECT, but=peer)))
            if abs((seen := self.now.suspicion_timeout(peer)) - ticks) > 1:  # the node may round either way
                expected = f"{ticks} ticks for {{}}, with {confirmations} confirmations"
                self.fail(TimerRule.CONFIRMATIONS_SHORTEN_SUSPICION, peer, expected, f"{seen} ticks")
