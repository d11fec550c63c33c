"""Runs all groups of rules beside one process of a node, until the first rule is broken (ruling S27)."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from simharness.systems.swim.diagnostics import DiagnosticEvent, GossipReceived
from simharness.systems.swim.model import answers, membership_rules, name_rules, probes, suspicions, timers
from simharness.systems.swim.model.describe import describe
from simharness.systems.swim.model.gossip import flaw_of
from simharness.systems.swim.model.rules import Broken, Rule, Rules
from simharness.systems.swim.model.steps import Input, Sent, Start, Step, Tick


class WireRule(Rule):
    """The rule that all others rely on."""

    GOSSIP_IS_READABLE = "The piggyback of each message that a node sends is a list of claims in JSON."


class WireRules(Rules):
    """Checks that the other groups can decode what the node sends."""

    def step(self, step: Step) -> None:
        """Decode each sent message."""
        for sent in step.sent:
            if flaw := flaw_of(sent.message):
                self.report(WireRule.GOSSIP_IS_READABLE, "claims", f"{self.show(sent)}: {flaw}")


GROUPS: Final[tuple[type[Rules], ...]] = (
    WireRules,
    *membership_rules.GROUPS,
    answers.AnswerRules,
    timers.TimerRules,
    suspicions.SuspicionRules,
    probes.ProbeRules,
    *name_rules.GROUPS,
)
"""Each step goes to the groups in this order. The membership is first, because the others take its transitions as given."""

RULES: Final[Mapping[str, Rule]] = {rule.name: rule for group in Rule.__subclasses__() for rule in group}
_ALL: Final = "ALL"
RULES_OFF_CHOICES: Final = (*sorted(RULES), _ALL)


class Model:
    """The model of one process."""

    def __init__(self, start: Start) -> None:
        self._start = start
        self._groups = [] if _ALL in start.rules_off else [group(start) for group in GROUPS]
        self._tick = 0
        self._ticked_ns: int | None = None
        self.broken: dict[str, Any] | None = None
        """The fields of the event for the first broken rule. No later step is checked."""

    def skip_ticks(self, count: int) -> None:
        """Follow punctual ticks in which the node did nothing."""
        assert self._ticked_ns is not None
        period_ns = self._start.config.tick_period_ns
        self._tick += count - 1
        self._ticked_ns += (count - 1) * period_ns
        self.tick(self._ticked_ns + period_ns, (), ())

    def tick(self, now_ns: int, sent: Iterable[Sent], events: Iterable[DiagnosticEvent]) -> None:
        """Follow one tick."""
        gap_ns = None if self._ticked_ns is None else now_ns - self._ticked_ns
        self._tick, self._ticked_ns = self._tick + 1, now_ns
        self.follow(now_ns, Tick(gap_ns), sent, events)

    def follow(self, now_ns: int, given: Input, sent: Iterable[Sent], events: Iterable[DiagnosticEvent]) -> None:
        """Give one input, and what the node did, to each group."""
        if self.broken is not None:
            return
        step = Step(now_ns, self._tick, given, tuple(sent), tuple(events))
        try:
            for group in self._groups:
                group.step(step)
        except Broken as broken:
            named = (*broken.earlier, step)
            steps = [one for place, one in enumerate(named) if all(one is not other for other in named[:place])]
            in_order = sorted(steps, key=lambda step: (step.now_ns, step.tick))
            self.broken = {
                "rule": broken.rule.name,
                "sentence": broken.rule.value,
                "expected": broken.expected,
                "seen": broken.seen,
                "steps": [{"at_ns": step.now_ns, "lines": list(self._lines(step))} for step in in_order],
            }

    def _lines(self, step: Step) -> Iterator[str]:
        directory = self._start.directory
        given = "ticks" if isinstance(step.input, Tick) else f"gets {describe(step.input, directory)}"
        yield f"(tick {step.tick}) {given}"
        for event in step.events:
            if not isinstance(event, GossipReceived):  # the message shows the gossip itself
                yield f"notes {describe(event, directory)}"
        for sent in step.sent:
            yield f"sends {describe(sent, directory)}"
