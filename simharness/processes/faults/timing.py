"""Aim the plans of a property at the moments when its programs are actually running.

A program may do all its work at time 0, before any rule has a turn. So some faults begin with the run.

If a scenario's only peer is a program (real code in its own process), there are no messages that
could trigger a fault. The program is also often idle or finished for most of the run, so faults
at random times would miss it. Its plans therefore count *instants of work*: the virtual
milliseconds in which the program ran.
"""

from itertools import pairwise
from typing import Final, Protocol, cast

from simharness.processes.faults.delays import SlowDisk, Stall
from simharness.processes.faults.sockets import DnsDelay, DnsFailure
from simharness.search.draws._hypothesis import Draws
from simharness.search.draws.numbers import POOL, seeds
from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.fault_timing import FaultTiming
from simharness.search.nemesis.plans import Cue, Incident, Plan, Role, Step, Window
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.peers import PeerPause, PeerSlow, Restart
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS, NS_PER_S

_KINDS: Final = (PeerPause.kind, PeerSlow.kind, Restart.kind)
"""The faults that can be over before an idle program notices them. Stalls and disk faults wait until it runs."""
_WHILE_WORKING: Final = (False, True, True)
"""A third of a single program's examples keep random times, to cover lasting faults and idle phases."""
_AT_START: Final = (DnsFailure, DnsDelay, DiskCrash, DiskFull, DiskSyncFailure, SlowDisk, DiskCorruption)
"""The faults besides stalls that can cover the start of a program, in the order in which they are drawn."""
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

    def __init__(self, scenario: Scenario) -> None:
        self.can_wait_for_end = self._is_one_program = len(scenario.peers) == 1
        self._last_work: tuple[_Program, int] | None = None
        """The host and its turns at the last instant of work. A restart builds another host."""

    def adapt(self, plan: Plan, draws: Draws, window: Window) -> Plan:
        """Add faults that begin with the run, and for a single program often faults that follow its work."""
        allowed = window.allowed
        if allowed.from_ms:
            return plan
        kinds = [kind for kind in allowed.kinds if kind in _KINDS]
        # A property that names trigger events has already chosen the moments for its faults.
        follows_work = self._is_one_program and bool(kinds) and not allowed.events and draws.pick(_WHILE_WORKING)
        if follows_work:
            plan = plan._replace(incidents=_draw_after_work(draws, kinds, window), is_repeated=False)
        # Hypothesis then chooses no fault rule, so the start is the only chance of these kinds.
        at_start = _draw_at_start(draws, window, is_certain=follows_work)
        return plan._replace(background=(*at_start, *plan.background))

    def has_worked(self, run: Simulation) -> bool:
        """Tell whether the program has run since the last call. The engine also dispatches ticks, which programs ignore."""
        program = _program_of(run) if self._is_one_program else None
        if program is None or self._last_work == (program, program.turns):
            return False
        self._last_work = program, program.turns
        return True

    def wait_for_end(self, run: Simulation) -> None:
        """Extend the run while the only program waits for a timer. A hang often shows only when a timeout expires."""
        program = _program_of(run)
        if program is None:
            return
        last_ns = run.now_ns + _MAX_EXTRA_NS
        last_turn = program.turns + _MAX_EXTRA_TURNS
        while program.waits_for_timer and run.now_ns < last_ns and program.turns < last_turn:
            run.advance(run.now_ns + NS_PER_S)


def draw_work_instants(draws: Draws) -> list[int]:
    """Draw the numbers of the instants of work that are followed by a fault. The first instant is 1.

    The amount of work is unknown in advance, so the instants are split into ranges that double in
    size: 1, 2-3, 4-7 and so on. Each range has the same chance of a fault, up to `_MAX_FAULTS` in
    all. That way both short and long programs get faults.
    """
    starts = [1 << power for power in range(_RANGE_COUNT) if draws.pick(_HAS_FAULT)][:_MAX_FAULTS]
    return [start + start * draws.pick(_OFFSETS) // POOL for start in starts]


def _draw_step(draws: Draws, kind: str, role: Role, window: Window) -> Step:
    durations_ms = window.allowed.down_ms if fault_class(kind).is_reboot else window.allowed.duration_ms
    return Step(kind, role, delay_ms=0, duration_ms=draws(durations_ms), seed=draws(seeds()))


def _draw_after_work(draws: Draws, kinds: list[str], window: Window) -> tuple[Incident, ...]:
    incidents = []
    for previous, instant in pairwise((0, *draw_work_instants(draws))):
        step = _draw_step(draws, draws.pick(kinds), Role.ALL, window)
        incidents.append(Incident(gap_percent=0, cue=Cue.WORK, skipped_cues=instant - previous - 1, steps=(step,)))
    return tuple(incidents)


def _draw_at_start(draws: Draws, window: Window, *, is_certain: bool) -> list[Step]:
    """Draw the faults that begin at time 0.

    Stalls hit every program for the whole window. Other kinds hit one, and less often, because they may block it for a long time.
    """
    steps = []
    if Stall.kind in window.allowed.kinds and (is_certain or draws.pick((False, True, True))):
        step = _draw_step(draws, Stall.kind, Role.ALL, window)
        steps.append(step._replace(duration_ms=step.duration_ms + window.last_ns // NS_PER_MS))
    kinds = [cls.kind for cls in _AT_START if cls.kind in window.allowed.kinds]
    chosen = [kind for kind in kinds if is_certain or draws.pick((False, True))]
    return steps + [_draw_step(draws, kind, Role.ANY_PEER, window) for kind in chosen]
