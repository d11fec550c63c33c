"""The quiet phase, which ends a simulated run and checks that the job can still finish.

`World` calls `begin` after the main phase. All faults stop, and the clock jumps ahead by half an
hour. After each further step, `World` asks what is still `missing`. Taking more steps than `bound`
allows is a liveness violation.
"""

from typing import Final, Protocol

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.world.call_faults import TargetedFaults
from simharness.systems.supervisor.world.calls import Calls
from simharness.systems.supervisor.world.process_table import ProcessTable
from simharness.systems.supervisor.world.schedule_source import ScheduleSource, SeededSchedule
from simharness.systems.supervisor.world.world_state import WorldState

JUMP_NS: Final = 1_800 * NS_PER_S
# Step limits. The file store needs several steps for each read or commit, the memory store only one.
MEMORY_BOUND: Final = 2_000
FILE_BOUND: Final = 8_000


class WorldParts(Protocol):
    """The fields of `World` that this module uses. Importing `World` itself would be circular."""

    state: WorldState
    calls: Calls
    targeted: TargetedFaults
    processes: ProcessTable
    schedule_source: ScheduleSource
    jump_ns: int


def begin(world: WorldParts) -> None:
    """Turn off all faults, wake frozen and crashed supervisors, and request the clock jump."""
    state = world.state
    processes = world.processes
    state.quiet = True
    world.calls.modes.stop_faults()
    world.targeted.on = False
    state.scheduler.quiet = True
    for process in list(state.by_pid.values()):
        process.thaw()
        if process.is_supervisor and process.ending is None and process.body is None:
            process.sleep_until(state.now)
    processes.finish("chaos")
    # These actors read `state.quiet` only when they start, and a replay may not have started them.
    processes.respawn("env")
    processes.respawn("person")
    world.jump_ns = JUMP_NS
    world.schedule_source = SeededSchedule(state.draws.schedule(quiet=True), quiet=True)


def bound(state: WorldState) -> int:
    """Return how many steps the quiet phase may take."""
    return MEMORY_BOUND if state.profile.store == "memory" else FILE_BOUND


def missing(state: WorldState) -> str | None:
    """Describe the first thing that the run is still waiting for, or return None if it is complete."""
    if state.ledger.tampered:
        # A corrupt record cannot be closed. The supervisors only have to refuse it and exit.
        return _awaited_supervisor_exits(state)
    if not state.checker.settled:
        return "the settlement"
    if state.scheduler.late:
        return f"the landing of {', '.join([late.late_id for late in state.scheduler.late])}"
    alive = [job_object.obj for job_object in state.scheduler.objects() if job_object.alive]
    if alive:
        return f"the end of {', '.join(alive)}"
    awaited_exits = _awaited_supervisor_exits(state)
    if awaited_exits is not None:
        return awaited_exits
    if state.profile.store == "file" and not state.has_tombstone():
        return "the tombstone"
    return None


def _awaited_supervisor_exits(state: WorldState) -> str | None:
    """Describe the supervisors that have yet to finish, or return None if all have."""
    pids = [process.pid for process in state.by_pid.values() if process.is_supervisor and process.ending is None]
    return f"the end of {', '.join(pids)}" if pids else None
