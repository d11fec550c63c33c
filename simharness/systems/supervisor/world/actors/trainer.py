"""The processes of one execution: they publish checkpoints, and go on for a while after the execution has ended."""

from typing import TYPE_CHECKING, Final

from simharness.model.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.checkpoint import newest_step, publish
from simharness.systems.supervisor.world.schedule_source import pick, span_ns
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from simharness.systems.supervisor.world.processes import Body, SimProcess

_EVERY: Final = (10 * NS_PER_S, 60 * NS_PER_S)
_STEPS: Final = range(1, 11)


def trainer(state: WorldState, process: "SimProcess") -> "Body":
    """Go on from the newest checkpoint that is listed; publish every 10 to 60 s."""
    stream = process.stream
    name = process.pid.replace("trainer:", "").replace("/", "-").replace(":", "-")
    step = yield from newest_step()
    while True:
        yield effects.Sleep(until_ns=state.now + span_ns(stream, *_EVERY))
        step += pick(stream, _STEPS)
        durable = yield from publish(step, name)
        if durable and process.pid in state.exits:
            state.seen.add("old_trainer_publish")
