"""The quiet phase: faults stop, half an hour passes, and within a bound of steps the job must come to its end."""

from typing import Final, Protocol

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.world.call_faults import TargetedFaults
from simharness.systems.supervisor.world.calls import Calls
from simharness.systems.supervisor.world.process_table import ProcessTable
from simharness.systems.supervisor.world.schedule_source import ScheduleSource, SeededSchedule
from simharness.systems.supervisor.world.world_state import WorldState

JUMP_NS: Final = 1_800 * NS_PER_S
MEMORY_BOUND: Final = 2_000
FILE_BOUND: Final = 8_000


class WorldParts(Protocol):
    """The parts of a run that the quiet phase changes."""

    state: WorldState
    calls: Calls
    targeted: TargetedFaults
    processes: ProcessTable
    schedule_source: ScheduleSource
    jump_ns: int


def begin(world: WorldParts) -> None:
    """Turn every fault off, bring back who can come back, and set the clock's jump."""
    state = world.state
    processes = world.processes
    state.quiet = True
    world.calls.faults = {}
    world.calls.lasting = None
    world.targeted.on = False
    state.scheduler.quiet = True
    for process in list(state.by_pid.values()):
        process.thaw()
        if process.supervises and process.ending is None and process.body is None:
            process.sleep_until(state.now)
    processes.finish("chaos")
    processes.respawn("env")
    processes.respawn("person")
    world.jump_ns = JUMP_NS
    world.schedule_source = SeededSchedule(state.draws.schedule(quiet=True), quiet=True)


def bound(state: WorldState) -> int:
    """Return how many steps the quiet phase may take."""
    return MEMORY_BOUND if state.profile.store == "memory" else FILE_BOUND


def missing(state: WorldState) -> str | None:
    """Return what is still to come after the clock's jump, or None if the job has come to its end."""
    if state.ledger.tampered:
        return _waiting(state)
    if not state.checker.settled:
        return "the settlement"
    if state.scheduler.late:
        return f"the landing of {', '.join([late.late_id for late in state.scheduler.late])}"
    alive = [job_object.obj for job_object in state.scheduler.objects() if job_object.alive]
    if alive:
        return f"the end of {', '.join(alive)}"
    if waiting := _waiting(state):
        return waiting
    return None if state.profile.store == "memory" or state.tombstone() else "the tombstone"


def _waiting(state: WorldState) -> str | None:
    """Return which supervisors are still there, if any is."""
    waiting = [process.pid for process in state.by_pid.values() if process.supervises and process.ending is None]
    return f"the end of {', '.join(waiting)}" if waiting else None
