"""Inject a property's faults at the moments when its programs are actually running.

A program may do all its work at time 0, before any rule has a turn. So some faults begin with the run.

If a scenario's only peer is a program (real code in its own process), there are no messages that
could trigger a fault. The program is also often idle or finished for most of the run, so faults
at random times would miss it. `WhileWorkingInjector` therefore counts *instants of work*: the virtual
milliseconds in which the program ran. `WorkSchedule` chooses which of those instants are followed by a fault.
"""

from collections.abc import Sequence
from typing import Final, Protocol, cast

from msgspec.structs import replace

from simharness.processes.faults.delays import SlowDisk, Stall
from simharness.processes.faults.sockets import DnsDelay, DnsFailure
from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import POOL
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.fault_timing import FaultTiming
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import FaultDraw, faults_of_kind
from simharness.simulator.plugins.external_peers import external_peers
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.peers import PeerPause, PeerSlow, Restart
from simharness.simulator.scenario.mutations import Mutation, PeerMutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS, NS_PER_S

_KINDS: Final = (PeerPause.kind, PeerSlow.kind, Restart.kind)
"""The faults that can be over before an idle program notices them. Stalls and disk faults wait until it runs."""
_WHILE_WORKING: Final = (False, True, True)
"""A third of a single program's examples keep random times, to cover lasting faults and idle phases."""
_FROM_START: Final = (Stall, DnsFailure, DnsDelay, DiskCrash, DiskFull, DiskSyncFailure, SlowDisk, DiskCorruption)
"""The faults that can cover the start of a program, in the order in which they are drawn."""
_MAX_FAULTS: Final = 3
_RANGE_COUNT: Final = 14
_HAS_FAULT: Final = (False, False, True)
_OFFSETS: Final = range(POOL)
"""The position of a fault within its range, in units of `1 / POOL` of the range."""
_MAX_EXTRA_NS: Final = 120 * NS_PER_S
"""Twice the longest usual timeout."""
_MAX_EXTRA_TURNS: Final = 200
"""A program that works forever must not make each example much more expensive."""


class _Program(Protocol):
    """The host of a program or an executable."""

    turns: int
    """How many times the program has been resumed."""
    waits_for_timer: bool


def _program_of(run: Simulation) -> _Program | None:
    """Return the host of the only peer; None while it is down."""
    return cast("_Program | None", next(iter(run.running_hosts().values()), None))


class ProgramTiming(FaultTiming):
    """Implements the hook `fault_timing`."""

    restart_events = ("ProgramStarted", "ProgramPrinted")

    def __init__(self, draws: Draws, allowed: Faults, scenario: Scenario, *, may_skip_rules: bool) -> None:
        self._allowed = allowed
        self.can_wait_for_end = is_one_program = len(scenario.peers) == 1
        self._kinds_while_working: list[str] = []
        """Empty if the example does not use `WhileWorkingInjector`."""
        # A property that names trigger events has already chosen the moments for its faults.
        if is_one_program and may_skip_rules and not allowed.from_ms and not allowed.events:
            kinds = [kind for kind in allowed.kinds if kind in _KINDS]
            if len(kinds) > 0 and draws.pick(_WHILE_WORKING):
                self._kinds_while_working = kinds

    def start(self, draws: Draws, run: Simulation, injector: FaultInjector, last_ns: int) -> FaultInjector:
        """Inject the faults that begin with the run, and return the injector."""
        if self._kinds_while_working:
            injector = WhileWorkingInjector(run, draws, self._kinds_while_working, self._allowed, last_ns)
        for cls in _FROM_START:
            if cls.kind in self._allowed.kinds and not self._allowed.from_ms:
                for fault in self._draw_from_start(draws, cls, run.fault_state, last_ns):
                    run.inject(fault)
        return injector

    def _draw_from_start(
        self, draws: Draws, cls: type[PeerMutation], start: FaultState, last_ns: int
    ) -> list[Mutation]:
        """Draw faults that begin at time 0, or none.

        Stalls hit every exposed program until after `last_ns`. Other kinds hit one program, and less
        often, because they may block it for a long time.
        """
        programs = [peer for peer in external_peers(start.scenario) if start.takes(cls.kind, peer)]
        if not programs or not cls.is_possible(start):
            return []
        # `WhileWorkingInjector` never injects these kinds, so this is their only chance.
        is_certain = bool(self._kinds_while_working)
        chances = (False, True, True) if cls is Stall else (False, True)
        if not is_certain and not draws.pick(chances):
            return []
        draw = FaultDraw(draws, self._allowed, start)
        if cls is not Stall:
            return [replace(cls.draw(draw, 0), peer=draw.pick(programs))]
        fields = {field: draw.value(option) for field, option in Stall.drawn_from.items()}
        fields["duration_ns"] += last_ns
        return [Stall(at_ns=0, peer=peer, **fields) for peer in programs]

    def wait_for_end(self, run: Simulation) -> None:
        """Extend the run while the only program waits for a timer. A hang often shows only when a timeout expires."""
        program = _program_of(run)
        if program is None:
            return
        last_ns = run.now_ns + _MAX_EXTRA_NS
        last_turn = program.turns + _MAX_EXTRA_TURNS
        while program.waits_for_timer and run.now_ns < last_ns and program.turns < last_turn:
            run.advance(run.now_ns + NS_PER_S)


class WorkSchedule:
    """Chooses the instants of work that are followed by a fault.

    The amount of work is unknown in advance, so the instants are split into ranges that double in
    size: 1, 2-3, 4-7 and so on. Each range has the same chance of a fault, up to `_MAX_FAULTS` in
    all. That way both short and long programs get faults.
    """

    def __init__(self, draws: Draws) -> None:
        starts = [1 << power for power in range(_RANGE_COUNT) if draws.pick(_HAS_FAULT)][:_MAX_FAULTS]
        self._instants = 0
        self._fault_instants = [start + start * draws.pick(_OFFSETS) // POOL for start in starts]

    def is_due(self) -> bool:
        """Count an instant of work, and tell whether a fault follows it."""
        self._instants += 1
        return self._instants in self._fault_instants


class WhileWorkingInjector(FaultInjector):
    """Injects faults right after the only program of a run has worked. No fault begins at `last_ns` or later."""

    def __init__(self, run: Simulation, draws: Draws, kinds: Sequence[str], allowed: Faults, last_ns: int) -> None:
        super().__init__(run)
        self._schedule = WorkSchedule(draws)
        self._last_ns = last_ns
        self._last_work: tuple[_Program, int] | None = None
        """The host and its turns at the last instant of work. A restart builds another host."""
        state = run.fault_state
        possible = [kind for kind in kinds if fault_class(kind).is_possible(state)]
        # Draw everything now. `advance` also runs inside the user's rules, where a draw would be
        # recorded as part of that step.
        chosen = [draws.pick(possible) for _ in range(_MAX_FAULTS if possible else 0)]
        self._faults = [draws(faults_of_kind(kind, allowed, state, 0)) for kind in chosen]

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`. Each millisecond in which the program runs is one instant of work."""
        run = self._run
        state = run.fault_state
        while self._faults:
            next_ns = max(run.now_ns, run.next_ns)
            if next_ns >= min(to_ns, self._last_ns):
                break
            next_whole_ms_ns = (next_ns // NS_PER_MS + 1) * NS_PER_MS  # round times read better in a file
            run.advance(min(to_ns, next_whole_ms_ns))
            if self._has_worked() and self._schedule.is_due() and run.now_ns < self._last_ns:
                fault = self._faults.pop(0)
                if state.takes(kind_of(fault), state.peers[0]):
                    run.inject(replace(fault, at_ns=run.now_ns))
        run.advance(max(run.now_ns, to_ns))

    def _has_worked(self) -> bool:
        """Tell whether the program has run since the last call. The engine also dispatches ticks, which programs ignore."""
        program = _program_of(self._run)
        if program is None or self._last_work == (program, program.turns):
            return False
        self._last_work = program, program.turns
        return True
