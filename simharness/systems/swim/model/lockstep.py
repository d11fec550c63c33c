"""Run the protocol model beside one SWIM node, until the node breaks a rule.

If `check_model` is set, `SwimHost` passes each input of its node, together with the node's outputs,
to a `Model`. The model hands this *step* to every group of rules. The host records the first
violation as an event, which fails the assertion `swim_rules_hold`.

To add a group, subclass `Rule` for the statements and `Rules` for the checks, and add the latter to
`GROUPS`.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from simharness.systems.swim.diagnostics import DiagnosticEvent, GossipReceived
from simharness.systems.swim.model import answers, membership_rules, name_rules, probes, suspicions, timers
from simharness.systems.swim.model.describe import describe
from simharness.systems.swim.model.gossip import piggyback_error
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
            if flaw := piggyback_error(sent.message):
                self.report(WireRule.GOSSIP_IS_READABLE, "claims", f"{self.show(sent)}: {flaw}")


GROUPS: Final[tuple[type[Rules], ...]] = (
    WireRules,
    membership_rules.MembershipRules,
    answers.AnswerRules,
    timers.TimerRules,
    suspicions.SuspicionRules,
    probes.ProbeRules,
    name_rules.NameRules,
)
"""The groups in the order in which they check a step. Those after `MembershipRules` trust the node's transitions."""

RULES: Final[Mapping[str, Rule]] = {rule.name: rule for group in Rule.__subclasses__() for rule in group}
_ALL: Final = "ALL"
RULES_OFF_CHOICES: Final = (*sorted(RULES), _ALL)


class Model:
    """Checks one process of a node. It must see every tick and every other input, in order."""

    def __init__(self, start: Start) -> None:
        self._start = start
        self._groups = [] if _ALL in start.rules_off else [group(start) for group in GROUPS]
        self._tick = 0
        self._last_tick_ns: int | None = None
        self.broken: dict[str, Any] | None = None
        """The fields of the event for the first broken rule. No later step is checked."""

    def skip_ticks(self, count: int) -> None:
        """Account for idle ticks that the engine skipped. Only the last of them is checked as a step."""
        assert self._last_tick_ns is not None
        period_ns = self._start.config.tick_period_ns
        self._tick += count - 1
        self._last_tick_ns += (count - 1) * period_ns
        self.tick(self._last_tick_ns + period_ns, (), ())

    def tick(self, now_ns: int, sent: Iterable[Sent], events: Iterable[DiagnosticEvent]) -> None:
        """Count a tick, and check what the node did in it."""
        gap_ns = None if self._last_tick_ns is None else now_ns - self._last_tick_ns
        self._tick = self._tick + 1
        self._last_tick_ns = now_ns
        self.follow(now_ns, Tick(gap_ns), sent, events)

    def follow(self, now_ns: int, node_input: Input, sent: Iterable[Sent], events: Iterable[DiagnosticEvent]) -> None:
        """Check one input and the node's outputs against all rules, and set `broken` on a violation."""
        if self.broken is not None:
            return
        step = Step(now_ns, self._tick, node_input, tuple(sent), tuple(events))
        try:
            for group in self._groups:
                group.step(step)
        except Broken as broken:
            steps: list[Step] = []
            for cited in (*broken.earlier, step):
                # Compare by identity: two separate steps can have equal contents.
                if not any(cited is listed for listed in steps):
                    steps.append(cited)
            in_order = sorted(steps, key=lambda step: (step.now_ns, step.tick))
            self.broken = {
                "rule": broken.rule.name,
                "sentence": broken.rule.value,
                "expected": broken.expected,
                "seen": broken.seen,
                "steps": [{"at_ns": step.now_ns, "lines": list(self._describe_step(step))} for step in in_order],
            }

    def _describe_step(self, step: Step) -> Iterator[str]:
        directory = self._start.directory
        heading = "ticks" if isinstance(step.input, Tick) else f"gets {describe(step.input, directory)}"
        yield f"(tick {step.tick}) {heading}"
        for event in step.events:
            if not isinstance(event, GossipReceived):  # the message shows the gossip itself
                yield f"notes {describe(event, directory)}"
        for sent in step.sent:
            yield f"sends {describe(sent, directory)}"
