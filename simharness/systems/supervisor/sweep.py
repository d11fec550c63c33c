"""One seed of a sweep of the supervisor's world, as a row. Unlike a batch, a sweep can be guided, and can run on a cluster."""

from typing import Annotated, NamedTuple

import msgspec

from simharness.core.draw_log import DrawLog
from simharness.sweep.event_patterns import count_patterns
from simharness.sweep.guided_search import ExampleId, GuidedRow
from simharness.sweep.row_file import Row
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import Defects
from simharness.systems.supervisor.world.abstract_states import AbstractStates
from simharness.systems.supervisor.world.params import Shape
from simharness.systems.supervisor.world.runner import Run, run


class RowForm(GuidedRow):
    """The fields that a row from a file must have."""

    seed: Annotated[int, msgspec.Meta(ge=0)]
    violated: str | None
    message: str


class Worlds(NamedTuple):
    """The settings of all runs of a sweep. Without a shape, each seed draws one."""

    shape: Shape | None
    defects: Defects

    def run(self, seed: int, log: DrawLog, *, keep: bool = False, states: AbstractStates | None = None) -> Run:
        """Run one example."""
        return run(seed, self.shape, log=log, defects=self.defects, keep=keep, states=states)

    def fields(self) -> Row:
        """Return the fields that all rows share."""
        return {"shape": self.shape, "defects": sorted(map(str, self.defects))}

    def row_of(self, example: ExampleId) -> Row:
        """Run one example and return its row. Its patterns are the counters, the abstract states and the recorded events."""
        log, states = DrawLog(example.kept), None if example.kept is None else AbstractStates()
        done = self.run(example.seed, log, states=states)
        row = self.fields() | example.fields()
        row |= {"outcome": "Pass" if done.violated is None else "Fail", "violated": done.violated}
        row |= {"message": done.message, "trace_hash": done.trace_hash}
        if states is not None:
            events = count_patterns(event for batch in done.record for event in ev.raw(batch))
            patterns = [*sorted(done.seen), *states.seen, *events]
            row |= example.fields_for_guide(log, dict.fromkeys(patterns, len(log.values)))
        return row
