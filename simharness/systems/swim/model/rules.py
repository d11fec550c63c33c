"""The base classes of the protocol model.

Each area of the protocol has a `Rule` enum, which states its rules in words, and a `Rules` subclass
(a *group*), which checks them. A group reports a violation by raising `Broken`, and
`lockstep.Model` turns that into a failure report.
"""

import inspect
from collections.abc import Iterable
from enum import Enum
from functools import cached_property

from simharness.systems.swim.model.describe import describe
from simharness.systems.swim.model.steps import Start, Step


class Rule(Enum):
    """A named rule. The value is the statement that failure reports print, and the name is used in `rules_off`."""

    @cached_property
    def location(self) -> str:
        """The `file:line` that states the rule. The path begins at the package, so a report is the same on every machine."""
        file = f"{type(self).__module__.replace('.', '/')}.py"
        try:
            lines, first = inspect.getsourcelines(type(self))
        except (OSError, SyntaxError):  # the source is not installed, or is being edited
            return file
        numbers = [number for number, line in enumerate(lines, first) if line.split()[:2] == [self.name, "="]]
        return f"{file}:{min(numbers, default=first)}"


class Broken(Exception):  # noqa: N818  # it reads as a verdict: `raise Broken(...)`
    """The node has broken a rule in the current step.

    Args:
        rule: The rule.
        expected: The required behaviour, with host names and numbers.
        seen: The node's actual behaviour.
        earlier: Earlier steps that the report should show before the current one. None values are skipped.
    """

    def __init__(self, rule: Rule, expected: str, seen: str, earlier: Iterable[Step | None] = ()) -> None:
        super().__init__(f"{rule.name}: expected {expected}, seen {seen}")
        self.rule = rule
        self.expected = expected
        self.seen = seen
        self.earlier = [step for step in earlier if step is not None]


class Rules:
    """A group of rules for one process of one node."""

    def __init__(self, start: Start) -> None:
        self.start = start

    def step(self, step: Step) -> None:
        """Follow one step.

        Raises:
            Broken: If the node has broken a rule.
        """
        raise NotImplementedError  # each group defines it

    def report(self, rule: Rule, expected: str, seen: str, earlier: Iterable[Step | None] = ()) -> None:
        """Raise `Broken`, unless the rule is switched off.

        Since this can return, the caller must carry on from what the node actually did.
        """
        if rule.name not in self.start.rules_off:
            raise Broken(rule, expected, seen, earlier)

    def show(self, value: object) -> str:
        """Return an id, a claim, an entry, a message, an event, or a collection of them, as text with host names."""
        return describe(value, self.start.directory)
