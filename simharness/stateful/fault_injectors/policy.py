"""Draws the fault injector of one example of a property, and the fault kinds that it uses."""

from typing import Final, NamedTuple, Self

from hypothesis import strategies as st

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.fault_injector import FaultInjector, ScriptedInjector
from simharness.search.example.simulation import Simulation
from simharness.search.example.while_working import WhileWorkingInjector, kinds_while_working
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import MACHINE_FAULTS, faults_from_start
from simharness.simulator.process_formats.program_events import PROCESS_KINDS
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.fault_injectors.after_events import AfterEventsInjector, aimable
from simharness.stateful.fault_injectors.drawn_times import DrawnTimesInjector, Pace
from simharness.stateful.fault_injectors.rounds import RoundsInjector, has_rounds, schedules

_SPACINGS: Final = st.sampled_from((2, 4, 8, 16, 1_000))
"""The time for faults divided by the shortest time between them. After few faults a system still works, and many overlap."""
_WHILE_WORKING: Final = st.sampled_from((False, True, True))
"""The other examples of a single program keep drawn times, which also have lasting faults and reach its idle phases."""


class Policy(NamedTuple):
    """How one example gets its faults. It is drawn before the run begins, because some kinds need an observer of the run.

    Each injector finds bugs that the others seldom find, so each gets a share of the examples.
    """

    allowed: Faults
    kinds: tuple[str, ...]
    """The allowed kinds that this example uses."""
    in_rounds: bool
    only_after_events: bool
    spacing: int
    """See `_SPACINGS`."""
    while_working: tuple[str, ...]
    """The kinds that follow the work of a single program, in place of all rules; () if the rules inject faults."""

    @classmethod
    def draw(cls, draws: Draws, allowed: Faults, scenario: Scenario, *, may_skip_rules: bool) -> Self:
        """Draw the policy of an example on a scenario."""
        in_rounds = has_rounds(allowed, scenario) and may_skip_rules and draws(st.booleans())
        kinds = allowed.kinds if in_rounds else draws(allowed.subsets())
        only_after_events = not in_rounds and allowed.events is not None and draws(st.booleans())
        while_working = kinds_while_working(kinds, allowed, scenario) if may_skip_rules else ()
        if while_working and not draws(_WHILE_WORKING):
            while_working = ()
        return cls(allowed, kinds, in_rounds, only_after_events, draws(_SPACINGS), while_working)

    def start(self, draws: Draws, run: Simulation, last_ns: int) -> tuple[FaultInjector, Pace]:
        """Return the injector of a run that has just begun, and the pace of its rules. No fault begins at `last_ns` or later."""
        only_after_events = self.only_after_events and any(aimable(kind, run.fault_state) for kind in self.kinds)
        spacing_ns = last_ns // self.spacing
        first_ns = 0 if only_after_events else spacing_ns
        pace = Pace(run, self.kinds, first_ns=first_ns, spacing_ns=spacing_ns, last_ns=last_ns)
        injector: FaultInjector = AfterEventsInjector(run, self.allowed, pace) if self.kinds else ScriptedInjector(run)
        if self.kinds and not only_after_events:
            injector = DrawnTimesInjector(run, after_events=injector)
        if self.in_rounds:
            injector = RoundsInjector(draws(schedules(self.allowed, last_ns)), run, last_ns, fallback=injector)
        if self.while_working:
            injector = WhileWorkingInjector(run, draws, self.while_working, self.allowed, last_ns)
        # A program may do all its work at time 0, before any injector or rule has a turn.
        has_program = any(peer.kind in PROCESS_KINDS for peer in run.base.peers)
        # `WhileWorkingInjector` replaces the rules and has none of these kinds. So an example gets them now or never.
        is_certain = bool(self.while_working)
        for kind in [kind for kind in MACHINE_FAULTS if has_program and kind in self.kinds]:
            for fault in draws(faults_from_start(kind, self.allowed, run.fault_state, last_ns, is_certain=is_certain)):
                run.inject(fault)
        return injector, pace
