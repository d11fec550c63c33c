"""The examples that a planner sends out, and their findings. Both are plain data, so they also fit into the row of a sweep."""

from typing import Any, NamedTuple

import msgspec

from simharness.search.coverage.fault_variant import FaultVariant
from simharness.search.coverage.trial_list import CheckFindings
from simharness.simulator.process_formats.consistency import ConsistencyTrial
from simharness.simulator.process_formats.interactions import Interaction
from simharness.simulator.process_formats.service_test import VisitedLine


class FaultPoint(NamedTuple):
    """One interaction or file change inside a block of `world.faults`."""

    visit: Interaction
    nth: int
    """Counts the visits of its site in the whole run, from 1."""
    request: int
    """For a reply, the `nth` of its request, or 0 without one. Otherwise its own."""
    block: int
    """An index into `Findings.blocks`."""
    variants: tuple[FaultVariant, ...]


class PlannedFault(NamedTuple):
    """One variant at one fault point, as `faults_for` takes it."""

    variant: FaultVariant
    visit: Interaction
    nth: int
    block: dict[str, Any]


class PlannedExample(msgspec.Struct, frozen=True, omit_defaults=True):
    """One example to run. It gives the same run of a test in each process."""

    own_seed: str
    """Decides the random faults, and whether the example runs twice."""
    draw_seed: str
    """Decides the arguments and the seeds of the run. An example that repeats a baseline takes this and the next two from it."""
    is_simplest: bool = False
    """Whether it takes the simplest arguments, if the strategies accept them."""
    start: str = ""
    """Examples with the same string have the same start. If it is empty, the start is drawn with the arguments."""
    faults: tuple[PlannedFault, ...] = ()
    """The last is the one to try. An earlier one leads to it."""
    stalls: tuple[tuple[str, int], ...] = ()
    """Lines to stall at, each with the number of visits to choose from."""
    consistency: ConsistencyTrial | None = None
    has_random_faults: bool = False
    line_visits: int = 0
    """The most visits of lines in an earlier example; 0 if unknown. The rate of random stalls depends on it."""

    @property
    def is_baseline(self) -> bool:
        """Whether it has no fault at all."""
        return not (self.faults or self.stalls or self.consistency or self.has_random_faults)


class Findings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The observations from one example. The fields without a comment are as in `FaultList`."""

    is_rejected: bool = False
    """Whether the test has ended without a verdict, as with `assume`."""
    has_returned: bool = False
    """Whether the test function has returned. Otherwise the example has failed."""
    has_effect: bool = False
    """Whether a fault had an effect. Of `PlannedExample.faults`, only the last counts."""
    points: list[FaultPoint] = []
    """Of a baseline: all. After a single fault: the next visit of each site."""
    blocks: list[dict[str, Any]] = []
    """The event `FaultsBegan` of each block."""
    lines: list[VisitedLine] = []
    """The lines at which the test could have stalled."""
    stalled: list[str] = []
    """Those at which it has stalled for the full length."""
    consistency: CheckFindings | None = None
    arguments: dict[str, str] = {}
    idle: list[str] = []
    unlisted_files: list[str] = []
    unlisted_kinds: list[str] = []
    can_lose_power: list[str] = []
    has_lost_power: dict[str, bool] = {}
    longest_outage_ns: int = 0
