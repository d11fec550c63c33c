"""Choose how one example of a property gets its faults.

Each fault injector finds bugs that the others rarely find, so each gets a share of the examples. If
several are drawn, the first in this list wins:

1. The injector of a plugin's `FaultTiming` hits the plugin's hosts while they are busy.
2. `Nemesis` injects a plan of related faults, aimed at roles such as the leader.
3. `AfterEventsInjector` allows only event-triggered faults.
4. `DrawnTimesInjector`, the default, allows faults at random times as well.

The first two inject faults themselves. The last two enable the machine's built-in fault rules.

A few early examples take the kinds that have had no effect yet; see `search/faults/turns.py`.
"""

from collections.abc import Callable, Container
from itertools import compress
from typing import Final, NamedTuple, Self

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.fault_injector import FaultInjector, ScriptedInjector
from simharness.search.example.fault_timing import FAULT_TIMING, FaultTiming
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.nemesis.nemesis import Nemesis
from simharness.simulator.plugins.fault_classes import ENDS, fault_class
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.fault_injectors.after_events import AfterEventsInjector
from simharness.stateful.fault_injectors.drawn_times import DrawnTimesInjector, Pace
from simharness.stateful.fault_injectors.subject import PropertySubject

_SPACING_DIVISORS: Final = st.sampled_from((2, 4, 8, 16, 1_000))
"""Small values leave the system time to work between faults. Large values make faults overlap."""


def _suits_plans(allowed: Faults, scenario: Scenario) -> bool:
    """Tell whether some examples should get a plan.

    A property that names its trigger events, or disables them, has chosen its own timing. Only a plan can
    use its function for the leader, though.
    """
    has_own_timing = allowed.events != () and allowed.leader is None
    return len(scenario.peers) > 1 and not has_own_timing and not ENDS.issuperset(allowed.kinds)


class Policy(NamedTuple):
    """The random decisions about one example's faults.

    `MachineExample` calls `draw` before it creates the run, because the fault kinds determine
    whether the run needs an observer. It then calls `start` with the new run.
    """

    allowed: Faults
    kinds: tuple[str, ...]
    """The allowed kinds that this example uses."""
    due_kinds: tuple[str, ...]
    """The kinds that this example tries because no earlier one has."""
    has_plan: bool
    only_after_events: bool
    spacing_divisor: int
    """The minimum gap between instants with faults is the time available for faults, divided by this number."""
    timing: FaultTiming

    @classmethod
    def draw(
        cls, draws: Draws, allowed: Faults, scenario: Scenario, tried: Container[str] | None, *, may_skip_rules: bool
    ) -> Self:
        """Draw a policy.

        Args:
            draws: Those of the example.
            allowed: The property's faults.
            scenario: The base.
            tried: If this example is to try all other kinds, the kinds that have had an effect so far.
            may_skip_rules: Permits the injectors that bypass the machine's fault rules.
        """
        fault_kinds = [kind for kind in allowed.kinds if kind not in ENDS]
        is_due = draws.dictate([tried is not None and kind not in tried for kind in fault_kinds])
        due_kinds = tuple(compress(fault_kinds, is_due))
        has_plan = False
        if may_skip_rules and _suits_plans(allowed, scenario):
            has_plan = bool(due_kinds) or draws(st.booleans())

        kinds = allowed.kinds
        only_after_events = False
        if not has_plan:
            due_with_ends = tuple([kind for kind in kinds if kind in due_kinds or kind in ENDS])
            kinds = due_with_ends if due_kinds else draws(allowed.subsets())
            if allowed.has_triggers:
                only_after_events = draws(st.booleans())
        timing_class = next(iter(FAULT_TIMING.of_scenario(scenario)), FaultTiming)
        timing = timing_class(draws, replace(allowed, kinds=kinds), scenario, may_skip_rules=may_skip_rules)
        return cls(allowed, kinds, due_kinds, has_plan, only_after_events, draws(_SPACING_DIVISORS), timing)

    def start(
        self, draws: Draws, run: Simulation, last_ns: int, name_leader: Callable[[], str | None] | None
    ) -> tuple[FaultInjector, Pace]:
        """Create the injector and the rate limit for a new run. The other arguments are those of `PropertySubject`."""
        only_after_events = self.only_after_events and any(
            fault_class(kind).can_follow_event(run.fault_state) for kind in self.kinds
        )
        spacing_ns = max(0, last_ns - self.allowed.from_ns) // self.spacing_divisor
        first_ns = 0 if only_after_events else spacing_ns
        pace = Pace(run, self.kinds, first_ns=first_ns, spacing_ns=spacing_ns, last_ns=last_ns)

        injector: FaultInjector
        if not self.kinds:
            injector = ScriptedInjector(run)
        elif self.has_plan:
            injector = Nemesis(run, draws, PropertySubject(run, self.allowed, last_ns, name_leader, self.due_kinds))
        elif only_after_events:
            injector = AfterEventsInjector(run, self.allowed, pace)
        else:
            injector = DrawnTimesInjector(run, after_events=AfterEventsInjector(run, self.allowed, pace))
        return self.timing.start(draws, run, injector, last_ns), pace
