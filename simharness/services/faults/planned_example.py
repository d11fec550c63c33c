"""The data that passes between a planner and the workers that run its examples.

The planner sends out a `PlannedExample` and gets `Findings` back. Both are plain data, so they can
cross process boundaries.

A *baseline* is an example without faults. A *site* is a class of similar interactions, and a
*visit* is one occurrence of a site. A *variant* is a way in which a visit can go wrong, such as a
lost reply. `planner.py` explains how they fit together.
"""

from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.shared.interactions import Interaction
from simharness.processes.shared.service_events import VisitedLine
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.reach import Reach
from simharness.services.shared.service_table import ConsistencyTrial, WorkloadPace
from simharness.support.units import NS_PER_S

_USUAL_WORK_NS: Final = NS_PER_S


class FaultPoint(NamedTuple):
    """One interaction or file change inside a block of `world.faults`."""

    visit: Interaction
    nth: int
    """Counts the visits of its site in the whole run, from 1."""
    request: int
    """For a reply, the `nth` of its request, or 0 if there was none. For a request, its own `nth`."""
    block: int
    """An index into `Findings.blocks`."""
    variants: tuple[FaultVariant, ...]


class PlannedFault(NamedTuple):
    """One variant at one fault point. The fields match the leading parameters of `faults_for`."""

    variant: FaultVariant
    visit: Interaction
    nth: int
    block: dict[str, Any]
    """The `FaultsBegan` event of the enclosing block."""


class Isolation(NamedTuple):
    """An entry of a cluster's fault list: a partition at the start of a block."""

    near: tuple[str, ...]
    far: tuple[str, ...]
    block: int
    """An index into `Findings.blocks`."""
    duration_ns: int


class WorkloadOutline(NamedTuple):
    """What the baseline shows of a test with `world.check_workload`."""

    work_ns: int
    """The test's `seconds`, or 0 if the search may choose."""
    slowest_call_ns: int = 0
    leader: str | None = None
    """The known or guessed leader, if the members form a cluster."""
    subject: str = ""
    actions: tuple[str, ...] = ()
    available_ns: int = 0
    """These three are as in `FaultsBegan`."""


class Outline(NamedTuple):
    """What the nemesis needs to know of the baseline."""

    cluster: tuple[str, ...] = ()
    """The servers of a system whose members talk to each other, or else empty; see `clusters.py`."""
    work_ns: tuple[int, ...] = ()
    """How long the body of each block took."""
    workload: WorkloadOutline | None = None
    sites: tuple[int, ...] = ()
    """How many different requests and replies faults could hit in each block, apart from routine ones."""

    def work_ns_of(self, block: int) -> int:
        """Return how long the body of a block is expected to take. Other arguments may give a test more blocks."""
        return self.work_ns[min(block, len(self.work_ns) - 1)] if self.work_ns else _USUAL_WORK_NS

    def sites_of(self, block: int) -> int:
        """Like `work_ns_of`, for `sites`."""
        return self.sites[min(block, len(self.sites) - 1)] if self.sites else 0


class PlanChoices(NamedTuple):
    """What the planner has chosen for the nemesis."""

    turn: int | None = None
    """The number of earlier plans, which decides the kinds that are due. With None, no kind is."""
    failover_ms: int = 0
    """If the test has a workload: how long a new leader takes to serve."""
    long_outage_ms: int = 0
    """The duration of an outage in the background, or 0 for none."""
    search_seed: int = 0
    """Decides which kinds share a turn."""
    due_action: str = ""
    """If set, the plan is an action plan that begins with this action."""
    is_quiet: bool = False
    """Whether the long outage is the only fault, so that a claim of availability applies to it."""


class PlannedExample(msgspec.Struct, frozen=True, omit_defaults=True):
    """The recipe for one example. It produces the same run in any process.

    To repeat a baseline, an example copies the baseline's `draw_seed`, `is_simplest`, `start` and `settings_seed`.
    """

    own_seed: str
    """Unique to this example. It seeds the random faults, and the draw for a second run."""
    draw_seed: str
    """Seeds the test's arguments and the run itself."""
    is_simplest: bool = False
    """Whether it takes the simplest arguments, if the strategies accept them."""
    start: str = ""
    """Seeds the startup of the services, so examples with the same value can share a snapshot. If it
    is empty, the startup seed is drawn together with the arguments."""
    settings_seed: str = ""
    """Seeds the settings of the services, unless `is_simplest` keeps their defaults."""
    subject: str = ""
    """The service whose preset draws its thresholds too, if any."""
    faults: tuple[PlannedFault, ...] = ()
    """The last fault is the one under test. An earlier fault is needed to reach its fault point."""
    isolation: Isolation | None = None
    stalls: tuple[tuple[str, int], ...] = ()
    """Lines to stall at, each with the number of visits to choose from."""
    consistency: ConsistencyTrial | None = None
    checks_all_requests: bool = False
    """Whether the trial also reports what each request does alone, which is normally left to that request's first trial."""
    has_random_faults: bool = False
    """Whether the nemesis runs a plan, and the test function may stall at random."""
    outline: Outline = Outline()
    choices: PlanChoices = PlanChoices()
    pace: WorkloadPace | None = None
    line_visits: int = 0
    """The highest total of line visits in an earlier example, or 0. It sets the rate of random stalls."""

    @property
    def is_baseline(self) -> bool:
        """Whether it has no fault at all."""
        return not (self.faults or self.isolation or self.stalls or self.consistency or self.has_random_faults)


class Findings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """What one example observed, whether it passed or failed."""

    is_rejected: bool = False
    """Whether the test has ended without a verdict, as with `assume`."""
    has_returned: bool = False
    """Whether the test function has returned. Trials and `StallsAtLines` leave it False."""
    has_effect: bool = False
    """Whether a fault had an effect. Of `PlannedExample.faults`, only the last counts."""
    points: list[FaultPoint] = []
    """The fault points of a baseline that allow a fault. In an example with one fault, each site's
    first visit after the fault."""
    isolations: list[Isolation] = []
    """The entries of a baseline that belong to no fault point."""
    outline: Outline = Outline()
    failovers_ns: list[int] = []
    """For each outage of a workload's leader that had a successor: how long that took; see `failovers.py`."""
    blocks: list[dict[str, Any]] = []
    """The event `FaultsBegan` of each block."""
    lines: list[VisitedLine] = []
    """The lines at which the test could have stalled."""
    stalled: list[str] = []
    """The lines that got a full-length stall."""

    # The rest is only for the search's summary. See the fields with the same names in `FaultList`.
    arguments: dict[str, str] = {}
    idle: list[str] = []
    unlisted_files: list[str] = []
    unlisted_kinds: list[str] = []
    can_lose_power: list[str] = []
    has_lost_power: dict[str, bool] = {}
    longest_outage_ns: int = 0
    reach: Reach = msgspec.field(default_factory=Reach)
