"""Goals: what must happen in at least one example for a test's Pass to mean anything.

For example, "at most 3 elections" holds trivially if no election ever occurs, so the assertion
comes with the goal that one does. Each example reports which goals apply to it, and which of those
it reached. `vacuity.py` merges these reports.
"""

from enum import StrEnum, auto
from typing import Final, NamedTuple


class GoalKind(StrEnum):
    """The kinds of goals. `report/vacuity_text.py` words them. The driver of a service test may add and word others."""

    CLAIM = auto()
    """The test has at least one assertion, so it is able to fail."""
    STEP = auto()
    """A rule or an invariant with an `assert` runs."""
    ANSWER = auto()
    """A command gets the answer `ok`."""
    OPERATION = auto()
    """An operation of a history gets the answer `ok`."""
    SETUP = auto()
    """The test's fixtures run. A sweep cannot run them, and adds this goal as missed to say so."""
    ASSERTION = auto()
    """An assertion gets a verdict other than Inconclusive."""
    REASON = auto()
    """Explains a missed `ASSERTION`, and always counts as reached. It has the same subject, and a `reason`."""
    TEMPLATE = auto()
    """A template gives an assertion."""
    EVENT = auto()
    """An event with an upper bound occurs."""
    READ = auto()
    """An event occurs that a service test reads."""
    NAME = auto()
    """An event that must never occur has a name that some host could record, so it is not a typo."""
    TRIGGER = auto()
    """An event that is named in `sim.after_events` occurs."""
    FOLLOWED = auto()
    """A fault follows such an event. The goal exists only once the event has occurred."""
    PEER = auto()
    """A peer that is named in `sim.faults(peers=...)` exists."""
    FAULT = auto()
    """A kind of fault can apply."""
    LEADER = auto()
    """The user's function names a leader."""
    EFFECT = auto()
    """Some fault has an effect."""
    CUSTOM_EFFECT = auto()
    """A kind of fault that the user has written has an effect, if it is injected at all."""
    INJECTED = auto()
    """The search injects a fault into a service test. Faults that the test injects itself do not count."""
    WORK = auto()
    """A block of a service test has work that a fault could disturb."""
    PROGRAM = auto()
    """A program meets one of its `sometimes` or `reachable` assertions. A miss only warns, since another test may meet it."""
    PREMISE = auto()
    """Something holds that a library property relies on. Its subject is the whole message."""
    WARNING = auto()
    """Never reached. Its subject is a limit of the run that a Pass must mention."""


class Goal(NamedTuple):
    """One goal, such as that the event `Deposited` occurs."""

    kind: str
    """A `GoalKind`, or a key of `DriverKind.goal_messages`."""
    subject: str = ""
    """The topic of the goal, such as the name of an event. Empty if the goal concerns the whole test."""
    reason: str = ""
    """For the kind `REASON`, the note of an Inconclusive verdict."""

    def __str__(self) -> str:
        """Return the key of the goal in the JSON row of a sweep, such as `event:Deposited`. A reason is a second line."""
        key = f"{self.kind}:{self.subject}"
        return f"{key}\n{self.reason}" if self.reason else key

    @classmethod
    def from_key(cls, key: str) -> "Goal":
        """Return the goal of a key that matches `KEY_PATTERN`."""
        kind, _, subject = key.partition(":")
        reason = ""
        if kind == GoalKind.REASON:
            subject, _, reason = subject.partition("\n")
        return cls(kind, subject, reason)


Goals = dict[Goal, bool]
"""Whether each goal is reached."""

KEY_PATTERN: Final = "^[a-z_]+:"
CLAIM: Final = Goal(GoalKind.CLAIM)
EFFECT: Final = Goal(GoalKind.EFFECT)
INJECTED: Final = Goal(GoalKind.INJECTED)
LEADER: Final = Goal(GoalKind.LEADER)
WORK: Final = Goal(GoalKind.WORK)
