"""The system under test, as the nemesis sees it.

The nemesis is the same for properties and for service tests. What differs between them is behind a
`Subject`: where cues come from, who the leader is, and how a fault is written into the scenario.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple, Protocol

from simharness.search.nemesis.plans import Cue, Window
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import After

_ALWAYS_RARE: Final = 2
"""The first messages of each kind count as rare too, since a short run has no frequent kinds."""


class Moment(NamedTuple):
    """Something that has just happened, and that an incident may have been waiting for."""

    cue: Cue
    actor: str | None = None
    receiver: str | None = None
    """As in `Role`."""
    trigger: After | None = None
    """The event that a saved fault should follow, if that is a better reference than the time."""


class Shard(NamedTuple):
    """One group of a sharded system."""

    leader: str
    members: tuple[str, ...]


class Subject(Protocol):
    """The system under test, as the nemesis sees it."""

    @property
    def window(self) -> Window | None:
        """The current window, or None while no fault is allowed. Each window is one object, and gets one plan."""

    @property
    def servers(self) -> tuple[str, ...]:
        """The peers that are not clients."""

    @property
    def leader(self) -> str | None:
        """The latest known or guessed leader."""

    @property
    def shards(self) -> Sequence[Shard]:
        """The groups, if the system has several. Each has its own leader."""

    @property
    def parents(self) -> tuple[str, ...]:
        """The peers of which a fault may kill a child process."""

    @property
    def members_agree(self) -> bool:
        """Whether the members agree on their leaders, as far as a workload's polls show."""

    @property
    def is_working(self) -> bool:
        """Whether the workload still runs. Afterwards, a fault needs a `Moment.trigger`."""

    @property
    def served_ns(self) -> int:
        """When a workload's latest write was acknowledged. Only a dense window reads it."""

    def advance_once(self, limit_ns: int) -> Sequence[Moment]:
        """Advance the run a little, at most until `limit_ns`, and return what has happened."""

    def has_backlog_of(self, kind: str) -> bool:
        """Tell whether a further fault of this kind would only wait behind others."""

    def inject(self, mutation: Mutation, trigger: After | None) -> None:
        """Take a fault or a repair, dated now or later. A property proposes it to its rules."""


class MessageCounts:
    """Tells a subject which of its messages are rare: their kind is less frequent than the average kind."""

    def __init__(self) -> None:
        self._counts: Counter[Hashable] = Counter()

    def add(self, kind: Hashable) -> bool:
        """Count a message, and return whether its kind is rare."""
        self._counts[kind] = count = self._counts[kind] + 1
        return count <= _ALWAYS_RARE or count * len(self._counts) < self._counts.total()
