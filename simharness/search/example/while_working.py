"""Faults for a single program, at the instants at which it works (ruling PG18).

Such a program has no messages that a fault could follow, and often ends in a small part of the run. Most drawn times miss it.
"""

from collections.abc import Sequence
from typing import Final, Protocol, cast

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import POOL
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import FAULTS
from simharness.simulator.process_formats.program_events import PROCESS_KINDS
from simharness.simulator.scenario.mutations import PeerPause, PeerSlow, Restart, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS, NS_PER_S

_KINDS: Final = (PeerPause.kind, PeerSlow.kind, Restart.kind)
"""The kinds that end by themselves, and miss a program that is idle. Stalls and faults of the disk wait for its work."""
_MAX_FAULTS: Final = 3
_DOUBLINGS: Final = 14
_HAS_FAULT: Final = st.sampled_from((False, False, True))
_PLACES: Final = st.sampled_from(range(POOL))
_RUN_ON_NS: Final = 120 * NS_PER_S
"""Twice the longest usual timeout."""
_RUN_ON_TURNS: Final = 200
"""A program that works forever must not make each example much more expensive."""


class _Program(Protocol):
    """The host of a program or an executable."""

    turns: int
    waits_for_timer: bool


def _program_of(run: Simulation) -> _Program | None:
    """Return the host of the only peer; None while it is down."""
    return cast("_Program | None", next(iter(run.running_hosts().values()), None))


def is_one_program(scenario: Scenario) -> bool:
    """Tell whether the only peer of a scenario is a program or an executable."""
    return len(scenario.peers) == 1 and scenario.peers[0].kind in PROCESS_KINDS


def let_program_end(run: Simulation) -> None:
    """Run on while the only program waits for a timer. A hang often shows only when the program's own timeout expires."""
    if (program := _program_of(run)) is not None:
        last_ns, last_turn = run.now_ns + _RUN_ON_NS, program.turns + _RUN_ON_TURNS
        while program.waits_for_timer and run.now_ns < last_ns and program.turns < last_turn:
            run.advance(run.now_ns + NS_PER_S)


class WorkSchedule:
    """Chooses the instants of work that faults follow.

    The length of the work is unknown in advance. So each doubling of it has the same chance of a fault: the first instant,
    the next two, the next four, and so on. Ten instants and ten thousand both get faults.
    """

    def __init__(self, draws: Draws) -> None:
        starts = [1 << power for power in range(_DOUBLINGS) if draws(_HAS_FAULT)][:_MAX_FAULTS]
        self._instants, self._chosen = 0, [start + start * draws(_PLACES) // POOL for start in starts]

    def is_due(self) -> bool:
        """Count an instant of work, and tell whether a fault follows it."""
        self._instants += 1
        return self._instants in self._chosen


def kinds_while_working(kinds: Sequence[str], allowed: Faults, scenario: Scenario) -> tuple[str, ...]:
    """Return those of the kinds that `WhileWorkingInjector` can inject. A property that names events has chosen its own moments."""
    return tuple([kind for kind in kinds if kind in _KINDS and is_one_program(scenario) and not allowed.events])


class WhileWorkingInjector(FaultInjector):
    """Injects faults right after the only program of a run has worked. No fault begins at `last_ns` or later."""

    def __init__(self, run: Simulation, draws: Draws, kinds: Sequence[str], allowed: Faults, last_ns: int) -> None:
        super().__init__(run)
        self._schedule, self._last_ns = WorkSchedule(draws), last_ns
        self._seen: tuple[_Program, int] | None = None
        """The host and its turns at the last instant of work. A restart builds another host."""
        state = run.fault_state
        possible = [kind for kind in kinds if FAULTS[kind].possible(state)]
        # All is drawn now: time also passes inside the rules of a user, whose draws are saved with their steps.
        chosen = [draws.pick(possible) for _ in range(_MAX_FAULTS if possible else 0)]
        self._faults = [draws(FAULTS[kind].draws(allowed, state, 0)) for kind in chosen]

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`. Each millisecond in which the program runs is one instant of work."""
        run, state = self._run, self._run.fault_state
        while self._faults and (next_ns := max(run.now_ns, run.next_ns)) < min(to_ns, self._last_ns):
            run.advance(min(to_ns, (next_ns // NS_PER_MS + 1) * NS_PER_MS))  # round times read better in a file
            if self._has_worked() and self._schedule.is_due() and run.now_ns < self._last_ns:
                fault = self._faults.pop(0)
                if state.takes(kind_of(fault), state.peers[0]):
                    run.inject(replace(fault, at_ns=run.now_ns))
        run.advance(max(run.now_ns, to_ns))

    def _has_worked(self) -> bool:
        """Tell whether the program has run since the last call. The engine also dispatches ticks, which programs ignore."""
        program = _program_of(self._run)
        if program is None or self._seen == (program, program.turns):
            return False
        self._seen = program, program.turns
        return True
