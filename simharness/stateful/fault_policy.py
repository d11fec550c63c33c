"""Decide which of a property's fault rules may run in one example, and when.

Each of three styles finds bugs that the others rarely find, so each gets a share of the examples:

- **By a plan.** The nemesis proposes related faults to the rules, aimed at roles such as the leader.
- **After events.** Hypothesis may choose only the rule `after_event`.
- **At drawn times.** It may choose the other fault rules too.

Most rules are faults, so without a limit the system would never get any work done. The machine therefore asks
`allows` before a fault rule runs, and calls `count` afterwards.
"""

from collections.abc import Callable, Collection
from typing import Final

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws
from simharness.search.faults.allowed import Faults
from simharness.search.nemesis.fault_timing import FAULT_TIMING, FaultTiming
from simharness.search.nemesis.nemesis import Nemesis
from simharness.search.nemesis.plans import Plan, Window, draw_plan
from simharness.simulator.plugins.fault_classes import ENDS, fault_class
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.nemesis_subject import PropertySubject
from simharness.stateful.time_stepper import TimeStepper

_SPACING_DIVISORS: Final = st.sampled_from((2, 4, 8, 16, 1_000))
"""The shortest gap between instants with faults is the time for faults, divided by one of these.

Small values leave the system time to work between faults. Large values make faults overlap.
"""
_MAX_AT_ONCE: Final = 2
"""Drawn faults per instant: enough to make them overlap, and few enough that time still advances."""
_MAX_AFTER_EVENTS: Final = 2
"""Calls of the rule `after_event` per example. With more, a system never gets far enough to show a rare bug."""
_MAX_PLAN_STEPS: Final = 128
_EMPTY_PLAN: Final = Plan(background=(), start_ms=0, incidents=())


class FaultPolicy:
    """The random decisions about one example's faults.

    The constructor draws the style and the fault kinds, which determine whether the run needs an observer.
    Call `start` with the new run before any other method.

    Args:
        draws: Those of the example.
        allowed: The property's faults.
        base: The scenario that the example has drawn.
        tried: If this example is to try all other kinds, the kinds that have had an effect so far.
        own_rules: The kinds whose rules the user has replaced. Those rules take no proposals.
        triggered_kinds: The kinds that the rule `after_event` may inject.
    """

    def __init__(
        self,
        draws: Draws,
        allowed: Faults,
        base: Scenario,
        tried: Collection[str] | None,
        own_rules: Collection[str],
        triggered_kinds: Collection[str],
    ) -> None:
        self._allowed = allowed
        self._own_rules = own_rules
        self._triggered_kinds = triggered_kinds
        self.timing = next(iter(FAULT_TIMING.of_scenario(base)), FaultTiming)(base)
        fault_kinds = [kind for kind in allowed.kinds if kind not in ENDS and kind not in own_rules]
        self._due_kinds = () if tried is None else tuple([kind for kind in fault_kinds if kind not in tried])
        # A property that names its trigger events, or disables them, has chosen its own timing. Only a plan can
        # use its function for the leader, though.
        has_own_timing = allowed.events != () and allowed.leader is None
        suits_plans = len(base.peers) > 1 and bool(fault_kinds) and not has_own_timing
        self.has_plan = suits_plans and (bool(self._due_kinds) or draws(st.booleans()))
        """Whether the nemesis proposes the faults. `start` corrects this once the plan is drawn."""
        self.kinds = allowed.kinds
        """The allowed kinds that this example uses."""
        self._only_after_events = False
        if not self.has_plan:
            due_with_ends = tuple([kind for kind in allowed.kinds if kind in self._due_kinds or kind in ENDS])
            self.kinds = due_with_ends if self._due_kinds else draws(allowed.subsets())
            self._only_after_events = bool(triggered_kinds) and draws(st.booleans())
        self._spacing_divisor = draws(_SPACING_DIVISORS)
        # The latest instant with a fault, and the number of faults at that instant.
        self._latest_ns = 0
        self._faults_at_latest = 0
        self._after_event_rules = 0

    def start(
        self, draws: Draws, stepper: TimeStepper, last_ns: int, name_leader: Callable[[], str | None] | None
    ) -> None:
        """Draw the plan, and hand it to a nemesis. No fault begins at `last_ns` or later."""
        self._run = stepper.run
        self._last_ns = last_ns
        work_ns = max(0, last_ns - self._allowed.from_ns)
        self._only_after_events &= bool(self._kinds_that_follow_events())
        self._spacing_ns = work_ns // self._spacing_divisor
        self._next_allowed_ns = 0 if self._only_after_events else self._spacing_ns

        window = Window(
            allowed=replace(self._allowed, kinds=tuple([kind for kind in self.kinds if kind not in self._own_rules])),
            allowed_ends=self._allowed.kinds,
            state=self._run.fault_state,
            start_ns=self._allowed.from_ns,
            work_ns=work_ns,
            last_ns=last_ns,
            max_steps=_MAX_PLAN_STEPS,
            has_listed_faults=False,
            due_kinds=self._due_kinds,
        )
        plan = self.timing.adapt(draw_plan(draws, window) if self.has_plan else _EMPTY_PLAN, draws, window)
        self.has_plan = bool(plan.incidents)
        if plan.background or plan.incidents:
            nemesis = Nemesis(self._run, PropertySubject(stepper, window, self.timing, name_leader), lambda _: plan)
            if plan.incidents:  # a background alone waits for no cue
                stepper.nemesis = nemesis

    def has_drawn_times(self) -> bool:
        """Tell whether Hypothesis may choose the rules that inject a fault at once."""
        # Otherwise a system that records no events would often run without any faults.
        if self._only_after_events and self._run.now_ns >= self._last_ns // 4 and not self._run.event_counts:
            self._only_after_events = False
        return not (self.has_plan or self._only_after_events)

    def kinds_after_event(self) -> list[str]:
        """Return the fault kinds that the rule `after_event` may now tie to an event."""
        named_events = self._allowed.events  # an empty tuple allows any event, and None allows none
        if self.has_plan or named_events is None or self._after_event_rules >= _MAX_AFTER_EVENTS:
            return []
        if not (named_events or self._run.event_counts):
            return []
        return self._kinds_that_follow_events()

    def _kinds_that_follow_events(self) -> list[str]:
        kinds = [kind for kind in self.kinds if kind in self._triggered_kinds]
        return [kind for kind in kinds if fault_class(kind).can_follow_event(self._run.fault_state)]

    def allows(self, kind: str) -> bool:
        """Tell whether a drawn fault of this kind may come now."""
        now_ns = self._run.now_ns
        if kind not in self.kinds or now_ns >= self._last_ns:
            return False
        if self._faults_now:
            return self._faults_now < _MAX_AT_ONCE
        return now_ns >= self._next_allowed_ns

    def count(self, *, after_event: bool = False) -> None:
        """Count a drawn fault that a rule injects now."""
        self._faults_at_latest = self._faults_now + 1
        self._latest_ns = self._run.now_ns
        self._next_allowed_ns = self._run.now_ns + self._spacing_ns
        if after_event:
            self._after_event_rules += 1

    @property
    def _faults_now(self) -> int:
        return self._faults_at_latest if self._latest_ns == self._run.now_ns else 0
