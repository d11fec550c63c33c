"""Model rules for the three values that stretch or shorten a node's timers.

- The *backoff* multiplies timeouts while Acks arrive late. There is one for the node as a whole,
  and one for each peer.
- Lifeguard's *health score* rises when the node itself seems unhealthy, and slows its probes.
- Lifeguard's *confirmations* are other nodes that accuse the same suspect. They shorten the
  suspicion timeout.

The rules in `probes.py` and `suspicions.py` read these values from the node and trust them. This
module checks each change to them.

A *step* is one input of the node with its outputs. `DetectorRules` provides the node's failure
detector before and after the step (`before`, `now`), and its opinion of each member
(`states_before`, `states`). `fail` replaces `{}` with the peer's name and raises, unless the rule is
switched off. Each check derives the allowed range from the old value and the step. For example, a
late Ack must take a backoff of 2 to between 3 and `MAX_BACKOFF`, and a tick must leave it at 2.
"""

from collections import defaultdict
from decimal import Decimal
from typing import Final, NamedTuple

from simharness.systems.swim import lifeguard
from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.diagnostics import IncarnationBumped, ProbeAcked, ProbeTimedOut
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectNack, Ping, PingReq
from simharness.systems.swim.model.evidence import ALIVE, SUSPECT, DetectorRules, accusations_in
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.model.steps import Start, Step

_LOG: Final = {n: int(Decimal(n).ln() * 2**40) for n in range(1, 18)}
"""Fixed-point logarithms, since simulated code avoids floats. The settings allow at most 16 confirmations."""

_ProbeKey = tuple[NodeId, int]
"""The target and the sequence number of a probe."""

_SuspectKey = tuple[NodeId, int]
"""An accused peer and the accused incarnation."""


class _Range(NamedTuple):
    """The values that a rule allows, including both ends."""

    low: int
    high: int


def _raised(backoff: int) -> _Range:
    return _Range(min(backoff + 1, lifeguard.MAX_BACKOFF), lifeguard.MAX_BACKOFF)


def _lowered(backoff: int) -> _Range:
    return _Range(1, max(1, backoff - 1))


def _unchanged(backoff: int) -> _Range:
    return _Range(backoff, backoff)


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
    if config.lifeguard is None:
        return shortest
    wanted = min(config.lifeguard.confirmations, witnesses)
    if wanted < 1:
        return shortest
    longest = shortest * config.lifeguard.max_suspicion_factor
    return longest - (longest - shortest) * _LOG[min(confirmations, wanted) + 1] // _LOG[wanted + 1]


class TimerRules(DetectorRules):
    """Checks each change of the factors that the other rules take as given.

    The checks of the backoff, the health score and the accusers each have their own state.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        # Backoff:
        self._sent_at: dict[int, int] = {}  # the tick of each Ping, by sequence
        self._timed_out: dict[NodeId, int] = {}  # the sequence of each peer's latest Ping without an Ack in time

        # Health score:
        self._silent_relays: dict[_ProbeKey, set[NodeId]] = {}  # the relays of each probe that have sent no nack

        # Accusers:
        self._accused_incarnations: dict[NodeId, int] = {}  # the highest accused incarnation
        # By peer and incarnation: the accusers that the node may count, and those that it must count
        # because they arrived while the peer was Suspect at that incarnation.
        self._may_count: defaultdict[_SuspectKey, set[NodeId]] = defaultdict(lambda: {start.node})
        self._must_count: defaultdict[_SuspectKey, set[NodeId]] = defaultdict(set)

    def step(self, step: Step) -> None:
        """Check one step."""
        super().step(step)
        self._check_health(step)
        self._check_backoff(step)
        if self.config.lifeguard is not None:
            self._record_accusations(step)
            self._check_accusers(self.config.lifeguard.confirmations)

    def _expect_within(self, rule: Rule, what: str, before: int, now: int, bounds: _Range) -> None:
        low, high = bounds
        if not low <= now <= high:
            allowed = str(low) if low == high else f"{low} to {high}"
            self.report(rule, f"{what} of {allowed} (it was {before})", str(now))

    def _check_health(self, step: Step) -> None:
        """Derive the lowest and highest allowed health score from the step's events, and compare.

        After a direct timeout, the node asks relays to ping the target. A relay's *nack* says that
        the target did not answer it either. If a relay stays silent, this node may be at fault.
        """
        maximum = self.config.lifeguard.max_health_score if self.config.lifeguard else 0
        low = high = self.before.score
        nack = step.input
        if isinstance(nack, IndirectNack):
            self._silent_relays.get((nack.target, nack.sequence), set()).discard(nack.sender)
        for event in step.events:
            if isinstance(event, IncarnationBumped):
                low = min(low + 1, maximum)
                high = min(high + 1, maximum)
            elif isinstance(event, ProbeAcked):
                low = max(low - 1, 0)
                high = max(high - 1, 0)
            elif isinstance(event, ProbeTimedOut) and event.probe_kind == "direct":
                relays = {to for to, sent in step.sent if isinstance(sent, PingReq) and sent.sequence == event.sequence}
                # Without relays, the target counts as silent, so that a failure still raises the score.
                self._silent_relays[event.target, event.sequence] = relays or {event.target}
            elif isinstance(event, ProbeTimedOut):
                silent = self._silent_relays.pop((event.target, event.sequence), None)
                if silent:
                    low = min(low + 1, maximum)
                    high = min(high + 1 + len(silent), maximum)
        self._expect_within(
            TimerRule.HEALTH_FOLLOWS_PROBES, "a health score", self.before.score, self.now.score, _Range(low, high)
        )

    def _check_backoff(self, step: Step) -> None:
        """Check that a late Ack raises the backoffs, a timely Ack lowers them, and nothing else changes them."""
        for event in step.events:
            if isinstance(event, ProbeTimedOut) and event.probe_kind == "direct":
                self._timed_out[event.target] = event.sequence

        ack = step.input
        # Without an Ack, no peer's backoff may change. The node's own id then stands for "no peer".
        peer = ack.sender if isinstance(ack, Ack) else self.start.node
        node_backoff = self.before.backoff
        peer_backoff = self.before.backoff_of.get(peer, 1)
        if isinstance(ack, Ack) and ack.sequence <= self._timed_out.get(peer, -1):
            # Sequences only grow, so this Ack is late: its Ping, or a newer one, has timed out.
            del self._timed_out[peer]
            node_bounds = _raised(node_backoff)
            peer_bounds = _raised(peer_backoff)
        elif any(isinstance(event, ProbeAcked) and event.probe_kind == "direct" for event in step.events):
            node_bounds = _lowered(node_backoff)
            # A distant peer may still need its longer timeout, unless it answered within the base timeout.
            if isinstance(ack, Ack) and step.tick - self._sent_at.get(ack.sequence, 0) < self.config.probe_timeout:
                peer_bounds = _lowered(peer_backoff)
            else:
                peer_bounds = _Range(1, max(1, peer_backoff))
        else:
            node_bounds = _unchanged(node_backoff)
            peer_bounds = _unchanged(peer_backoff)
        self._sent_at |= {sent.sequence: step.tick for _, sent in step.sent if isinstance(sent, Ping)}

        rule = TimerRule.LATE_ACK_RAISES_BACKOFF
        backoff_of = self.now.backoff_of
        self._expect_within(rule, "a backoff", node_backoff, self.now.backoff, node_bounds)
        self._expect_within(rule, "a backoff for this peer", peer_backoff, backoff_of.get(peer, 1), peer_bounds)
        if self.before.backoff_of != backoff_of:
            for other in self.members(ALIVE, SUSPECT, but=peer):
                old = self.before.backoff_of.get(other, 1)
                self._expect_within(
                    rule, f"a backoff for {self.show(other)}", old, backoff_of.get(other, 1), _unchanged(old)
                )

    def _record_accusations(self, step: Step) -> None:
        """Note the accusers that the received Suspect claims name."""
        for peer, state, incarnation, accuser in accusations_in(step):
            if state is SUSPECT and accuser is not None and peer in self.states:
                self.history[peer].append(step)
                self._accused_incarnations[peer] = max(incarnation, self._accused_incarnations.get(peer, 0))
                self._may_count[peer, incarnation].add(accuser)
                if peer in self.states_before and (self.incarnations[peer], self.states[peer]) == (incarnation, state):
                    self._must_count[peer, incarnation].add(accuser)

    def _check_accusers(self, wanted_confirmations: int) -> None:
        """Check the accusers that the node counts for each suspect, and the resulting timeout."""
        for peer in self.members(SUSPECT):
            incarnation = self.incarnations[peer]
            counted = [accuser for accuser in self.now.accusers(peer) if accuser is not None]
            confirmations = len(set(counted) - {self.start.node})
            needs_more = confirmations < wanted_confirmations and self._accused_incarnations.get(peer) == incarnation
            misses_accuser = needs_more and not self._must_count[peer, incarnation].issubset(counted)
            has_false_or_duplicate = len(self._may_count[peer, incarnation].intersection(counted)) < len(counted)
            if misses_accuser or has_false_or_duplicate:
                expected = f"each accuser of {{}} at incarnation {incarnation} once"
                self.fail(TimerRule.EACH_ACCUSER_CONFIRMS_ONCE, peer, expected, f"the accusers {self.show(counted)}")
                continue
            ticks = suspicion_ticks(self.config, confirmations, len(self.members(ALIVE, SUSPECT, but=peer)))
            seen = self.now.suspicion_timeout(peer)
            if abs(seen - ticks) > 1:  # the node may round either way
                expected = f"{ticks} ticks for {{}}, with {confirmations} confirmations"
                self.fail(TimerRule.CONFIRMATIONS_SHORTEN_SUSPICION, peer, expected, f"{seen} ticks")
