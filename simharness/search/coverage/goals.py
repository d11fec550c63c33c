"""Goals: a property's Pass is vacuous unless some example reaches each one. `vacuity` finds the goals of a run."""

from enum import StrEnum, auto
from typing import Final, NamedTuple


class GoalKind(StrEnum):
    """The kinds of goals. `vacuity` has the message for each."""

    CLAIM = auto()
    """The property can fail."""
    STEP = auto()
    """A rule or an invariant with an `assert` runs."""
    ANSWER = auto()
    """A command gets the answer `ok`."""
    OPERATION = auto()
    """An operation of a history gets the answer `ok`."""
    SETUP = auto()
    """Never reached: a sweep runs no fixtures."""
    EXAMPLE = auto()
    """Never reached: a sweep runs no `@example`."""
    ASSERTION = auto()
    """An assertion is decided."""
    CHECK = auto()
    """A check is decided."""
    TEMPLATE = auto()
    """A template gives an assertion."""
    EVENT = auto()
    """An event with an upper bound occurs."""
    READ = auto()
    """An event occurs that a service test reads."""
    NAME = auto()
    """Some host can record a forbidden event."""
    PEER = auto()
    """A peer exists that faults are limited to."""
    FAULT = auto()
    """A kind of fault can apply."""
    EFFECT = auto()
    """Some fault has an effect."""
    INJECTED = auto()
    """The injector of a service test injects a fault. One that the test injects by hand has an effect, but is no search."""
    WORK = auto()
    """A block of a service test has work that a fault could disturb."""
    STATE = auto()
    """A request of a consistency check succeeds and changes the state."""
    OVERLAP = auto()
    """A server of a consistency check handles two requests at once."""
    TRIAL = auto()
    """A consistency check runs a trial."""


class Goal(NamedTuple):
    """One goal, such as that the event `Deposited` occurs."""

    kind: GoalKind
    subject: str = ""

    def __str__(self) -> str:
        """Return the key of the goal in the JSON row of a sweep, such as `event:Deposited`."""
        return f"{self.kind}:{self.subject}"

    @classmethod
    def from_key(cls, key: str) -> "Goal":
        """Return the goal of a key that matches `KEY_PATTERN`."""
        kind, _, subject = key.partition(":")
        return cls(GoalKind(kind), subject)


Goals = dict[Goal, bool]
"""Whether each goal is reached."""

KEY_PATTERN: Final = f"^({'|'.join(GoalKind)}):"
CLAIM: Final = Goal(GoalKind.CLAIM)
EFFECT: Final = Goal(GoalKind.EFFECT)
INJECTED: Final = Goal(GoalKind.INJECTED)
WORK: Final = Goal(GoalKind.WORK)
