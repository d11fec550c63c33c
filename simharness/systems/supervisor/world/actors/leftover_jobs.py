"""A host that sweeps residuals: once the record is settled it stops whatever of the job is still alive."""

from typing import TYPE_CHECKING, Any, Final

from simharness.model.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from collections.abc import Generator


_PERIOD_NS: Final = 20 * NS_PER_S


def sweeper(state: WorldState) -> "Generator[effects.SeamCall, Any, None]":
    """Look every 20 s."""
    while True:
        yield effects.Sleep(until_ns=state.now + _PERIOD_NS)
        if not state.checks.settled:
            continue
        version = state.ledger.state.version
        found = yield effects.Find(version=version)
        for view in found.views:
            if view.alive:
                yield effects.Stop(obj=view.obj, version=version)
                state.seen.add("swept_after_settlement")
