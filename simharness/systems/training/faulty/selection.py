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
_FAULTY: Final = {defect: _CLASSES[defect.name.title().replace("_", "")] for defect in TrainingDefect}


def with_defects(part: type[Part], defects: frozenset[TrainingDefect]) -> type[Part]:
    """Return the class of a part with the methods of these planted bugs; the class itself if none concerns it."""
    bases = [faulty for defect, faulty in _FAULTY.items() if defect in defects and issubclass(part, faulty.__base__)]
    return cast("type[Part]", type(part.__name__, (*bases, part), {})) if bases else part
