"""Combines the classes of the planted bugs that a job has switched on."""

from typing import Final, cast

from simharness.systems.training.config import TrainingDefect
from simharness.systems.training.faulty import hubs, samples, workers
from simharness.systems.training.job import Job, Part
from simharness.systems.training.plan import Member


class FaultyJob(Job):
    """A job whose parts have the planted bugs of its configuration."""

    def class_of(self, part: type[Part]) -> type[Part]:
        """Return the class with these bugs."""
        return with_defects(part, self.config.defects)


class NoIncarnationCheck(Job):
    """Another incarnation of a worker is accepted."""

    def is_process(self, member: Member, incarnation: int) -> bool:
        """Accept all."""
        del member, incarnation
        return True


_CLASSES: Final = {**vars(hubs), **vars(samples), **vars(workers), "NoIncarnationCheck": NoIncarnationCheck}
_DEFECTS: Final = {defect.name.title().replace("_", ""): defect for defect in TrainingDefect}
FAULTY: Final = {_DEFECTS[name]: _CLASSES[name] for name in reversed(_CLASSES) if name in _DEFECTS}
"""Planted bug to its class. If two replace one method, the one that is defined later is called first."""


def with_defects(part: type[Part], defects: frozenset[TrainingDefect]) -> type[Part]:
    """Return the class of a part with the methods of these planted bugs; the class itself if none concerns it."""
    bases = [faulty for defect, faulty in FAULTY.items() if defect in defects and issubclass(part, faulty.__base__)]
    return cast("type[Part]", type(part.__name__, (*bases, part), {})) if bases else part
