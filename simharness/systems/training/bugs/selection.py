"""Combines the classes of the planted bugs that a job has switched on."""

from typing import Final, cast

from simharness.systems.training.bugs import hubs, samples, workers
from simharness.systems.training.config import TrainingBug
from simharness.systems.training.job import Job, Part
from simharness.systems.training.plan import Member


class JobWithBugs(Job):
    """A job whose parts have the planted bugs of its configuration."""

    def class_of(self, part: type[Part]) -> type[Part]:
        """Return the class with these bugs."""
        return with_bugs(part, self.config.bugs)


class NoIncarnationCheck(Job):
    """Another incarnation of a worker is accepted."""

    def is_process(self, member: Member, incarnation: int) -> bool:
        """Accept all."""
        del member, incarnation
        return True


_CLASSES: Final = {**vars(hubs), **vars(samples), **vars(workers), "NoIncarnationCheck": NoIncarnationCheck}
_BUGS: Final = {bug.name.title().replace("_", ""): bug for bug in TrainingBug}
BUG_CLASSES: Final = {_BUGS[name]: _CLASSES[name] for name in reversed(_CLASSES) if name in _BUGS}
"""Planted bug to its class. If two replace one method, the one that is defined later is called first."""


def with_bugs(part: type[Part], bugs: frozenset[TrainingBug]) -> type[Part]:
    """Return the class of a part with the methods of these planted bugs; the class itself if none concerns it."""
    bases = [faulty for bug, faulty in BUG_CLASSES.items() if bug in bugs and issubclass(part, faulty.__base__)]
    return cast("type[Part]", type(part.__name__, (*bases, part), {})) if bases else part
