"""`FaultList`: the single faults of one baseline, and what a search has done with each (ruling SV7)."""

from dataclasses import dataclass, field
from enum import Enum

from simharness.search.coverage.fault_variant import FaultVariant
from simharness.search.coverage.trial_list import TrialList
from simharness.simulator.process_formats.interactions import Site


class EntryStatus(Enum):
    """How far a search has come with one fault. The value is its label in reports."""

    PENDING = "not tried"
    TRIED = "tried"
    """The fault had an effect, and its example was judged."""
    NO_EFFECT = "no effect"
    REJECTED = "rejected"
    """The test ended its example without a verdict, as with `assume`."""


@dataclass
class Entry:
    """One variant at one fault point."""

    site: Site
    request: int
    """Which visit of `site.listed` it belongs to. A reply has the number of its request. For a line it is 0: any visit will do."""
    variant: FaultVariant
    is_write: bool = False
    status: EntryStatus = EntryStatus.PENDING
    examples: list[int] = field(default_factory=list)
    """The numbers of the examples that have tried it."""

    def mark_tried(self, example: int) -> None:
        """Record an example in which the fault had an effect."""
        self.status = EntryStatus.TRIED
        self.examples.append(example)


@dataclass
class FaultList:
    """The list of one search, with the counts for its summary. The planner fills it in."""

    entries: list[Entry] = field(default_factory=list)
    """In the order of the baseline."""
    consistency: TrialList | None = None
    """The trials of a consistency check, which take the place of entries."""
    arguments: dict[str, str] = field(default_factory=dict)
    """Those of the baseline, as Python."""
    idle: list[str] = field(default_factory=list)
    """The services that faults may hit, but that did nothing inside the blocks of the baseline."""
    unlisted_files: list[str] = field(default_factory=list)
    """The services with `file_faults=False` that changed files there."""
    unlisted_kinds: list[str] = field(default_factory=list)
    """The kinds of faults that those blocks allow, but that have no fault points."""
    can_lose_power: list[str] = field(default_factory=list)
    """The services with `power_loss`."""
    has_lost_power: dict[str, bool] = field(default_factory=dict)
    """For each service that faults may hit: whether an example has restarted it with `power_loss`."""
    longest_outage_ns: int = 0
    """In any example."""
    tried_elsewhere: int = 0
    """The faults that were tried in other baselines, or during a recovery."""
    examples: int = 0
    examples_with_effect: int = 0
    shared_starts: set[str] = field(default_factory=set)
    """The starts that the examples have shared. It is empty if they share no snapshots."""
    copies: int = 0
    """The examples that began from the snapshot of an earlier one. Only the summary may read this: it depends on real time."""
    processes: int = 1
    """The processes that have run examples. This too depends on real time."""

    def count(self, status: EntryStatus) -> int:
        """Count the entries with a status."""
        return sum(entry.status is status for entry in self.entries)

    @property
    def is_done(self) -> bool:
        """Whether no entry is still waiting for its example."""
        return not self.count(EntryStatus.PENDING)

    def by_request(self) -> dict[tuple[Site, int], list[Entry]]:
        """Group the entries by connect, request, file change or line. Those of a reply go with its request."""
        groups: dict[tuple[Site, int], list[Entry]] = {}
        for entry in self.entries:
            groups.setdefault((entry.site.listed, entry.request), []).append(entry)
        return groups
