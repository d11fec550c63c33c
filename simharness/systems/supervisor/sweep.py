"""One seed of a sweep of the supervisor's world, as a row. Unlike a batch, a sweep can run on a cluster."""

from typing import Annotated, NamedTuple

import msgspec

from simharness.sweep.row_file import Row
from simharness.systems.supervisor.config import Bugs
from simharness.systems.supervisor.world.params import Shape
from simharness.systems.supervisor.world.runner import Run, run


class RowForm(msgspec.Struct):
    """The fields that a row from a file must have."""

    seed: Annotated[int, msgspec.Meta(ge=0)]
    violated: str | None
    message: str


class Worlds(NamedTuple):
    """The settings of all runs of a sweep. Without a shape, each seed draws one."""

    shape: Shape | None
    bugs: Bugs

    def run(self, seed: int, *, keep: bool = False) -> Run:
        """Run one seed. Odd seeds have the largest world, which shows rare races in about half as many runs."""
        return run(seed, self.shape, is_large=seed % 2 == 1, bugs=self.bugs, keep=keep)

    def fields(self) -> Row:
        """Return the fields that all rows share."""
        return {"shape": self.shape, "bugs": sorted(map(str, self.bugs))}

    def row_of(self, seed: int) -> Row:
        """Run one seed and return its row."""
        done = self.run(seed)
        return self.fields() | {
            "seed": seed,
            "outcome": "Pass" if done.violated is None else "Fail",
            "violated": done.violated,
            "message": done.message,
            "trace_hash": done.trace_hash,
        }
