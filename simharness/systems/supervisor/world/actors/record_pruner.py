"""Tombstones the record a few minutes after it settled (file store)."""

from typing import TYPE_CHECKING, Final

from simharness.model.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.store.codec import RecordCorrupt
from simharness.systems.supervisor.store.files import prune
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from simharness.systems.supervisor.world.processes import Body

_LOOK_NS: Final = 20 * NS_PER_S


def pruner(state: WorldState) -> "Body":
    """Look now and then; once PRUNE_AFTER has passed since the settlement, prune until it is done."""
    after_ns = state.spec.timing.prune_after_ns
    while not state.checks.settled:
        yield effects.Sleep(until_ns=state.now + _LOOK_NS)
    yield effects.Sleep(until_ns=state.now + after_ns)
    while True:
        try:
            done = yield from prune(state.spec.job, state.bugs)
        except RecordCorrupt:
            return
        if done:
            return
        yield effects.Sleep(until_ns=state.now + NS_PER_S)
