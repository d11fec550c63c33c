"""Faults of processes and machines."""

from typing import TYPE_CHECKING, Final

from simharness.model.rng import Stream
from simharness.model.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.world.fault_modes import PROCESS
from simharness.systems.supervisor.world.process_faults import ProcessFaults
from simharness.systems.supervisor.world.schedule_source import pick, span_ns
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from collections.abc import Generator


_FREEZE: Final = (5 * NS_PER_S, 180 * NS_PER_S)


def chaos(state: WorldState, faults: ProcessFaults, stream: Stream) -> "Generator[effects.SeamCall, None, None]":
    """Let one of the seed's process faults happen every 3 to 40 s."""
    kinds = [kind for kind in PROCESS if kind in state.profile.kinds]
    if state.profile.store == "memory":
        kinds = [kind for kind in kinds if kind != "machine_crash"]
    while kinds:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, 3 * NS_PER_S, 40 * NS_PER_S))
        kind = pick(stream, kinds)
        if kind == "machine_crash":
            faults.cut("record")
        elif kind == "ckpt_power_cut":
            faults.cut("checkpoint")
        else:
            alive = faults.living_supervisors()
            if alive:
                _strike(faults, stream, kind, pick(stream, alive))


def _strike(faults: ProcessFaults, stream: Stream, kind: str, pid: str) -> None:
    if kind == "sup_crash":
        faults.crash(pid)
    elif kind == "sup_drain":
        faults.drain(pid)
    elif kind == "sup_freeze":
        faults.freeze(pid, span_ns(stream, *_FREEZE))
    else:
        faults.revoke(pid)
