"""The checklist of faults that the search of a service test works through.

The search first runs the test without faults; that run is the *baseline*. Each connection attempt,
request, reply or file change inside its `world.faults` blocks is a *fault point*. A point is
identified by its *site*, such as one kind of request between two services, and by which *visit* of
the site it is. The list has one entry for each way to fail at each point.

The planners in `services/` fill in the list, and `fault_coverage.py` summarises it.
"""

from dataclasses import dataclass, field
from enum import Enum

from simharness.processes.shared.interactions import Site
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.history import History, SearchLog
from simharness.services.reach import Reach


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
    """One way to fail at one fault point. Its status starts as `PENDING`."""

    site: Site
    request: int
    """The number of the visit. A reply has its request's number. For a source line it is 0, meaning any visit."""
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
    """The faults, in the order in which their points occur in the baseline."""
    history: History = field(default_factory=History)
    """What earlier searches had tried when this one began."""
    log: SearchLog = field(default_factory=SearchLog)
    """What this search adds to the history."""
    arguments: dict[str, str] = field(default_factory=dict)
    """The test's arguments in the baseline, as Python source."""
    cluster: tuple[str, ...] = ()
    """The servers of a cluster. The messages between them have no entries."""
    idle: list[str] = field(default_factory=list)
    """The services that faults may hit, but that did nothing inside the blocks of the baseline."""
    unlisted_files: list[str] = field(default_factory=list)
    """The services that changed files, but have no entries for that because of `file_faults=False`."""
    unlisted_kinds: list[str] = field(default_factory=list)
    """The fault kinds that the test allows, but that have no fault points and are only injected at random."""
    can_lose_power: list[str] = field(default_factory=list)
    """The services with `power_loss`."""
    has_lost_power: dict[str, bool] = field(default_factory=dict)
    """For each service that faults may hit: whether an example has restarted it with `power_loss`."""
    longest_outage_ns: int = 0
    """The longest outage in any example so far."""
    tried_elsewhere: int = 0
    """The number of faults tried outside this list: in other baselines, or during recovery from a fault."""
    examples: int = 0
    examples_with_effect: int = 0
    workload_plans: int = 0
    old_starts: int = 0
    """How many of those plans came after minutes of work."""
    failover_ms: int = 0
    """The failover that the examples of a workload have shown, or 0 for none."""
    reach: Reach = field(default_factory=Reach)
    has_block: bool = False
    """Whether an example has entered a `world.faults` block."""
    shared_starts: set[str] = field(default_factory=set)
    """The distinct start-ups of the services that examples have shared through snapshots."""
    copies: int = 0
    """How many examples began from a snapshot. This depends on real time, so it must not steer the search."""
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
        """Group the entries by site and visit. The entries of a reply are grouped with its request."""
        groups: dict[tuple[Site, int], list[Entry]] = {}
        for entry in self.entries:
            groups.setdefault((entry.site.listed, entry.request), []).append(entry)
        return groups
