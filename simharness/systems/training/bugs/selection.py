"""Mix the planted bugs that a job has switched on into the classes of its components.

A planted bug is a deliberately faulty subclass of a component, such as `RingWorker` or `Journal`. It
is found by name: `TrainingBug.NO_SYNC` is the class `NoSync`. The protocol creates its components
through `Job.class_of`, and so needs no branches for the bugs.
"""

from typing import Final, cast

from simharness.systems.training.bugs import hubs, samples, workers
from simharness.systems.training.config import TrainingBug
from simharness.systems.training.job import Component, Job
from simharness.systems.training.plan import Member


class JobWithBugs(Job):
    """A job whose components have the planted bugs that its configuration lists."""

    def class_of(self, component: type[Component]) -> type[Component]:
        """Return the class with these bugs."""
        return with_bugs(component, self.config.bugs)


class NoIncarnationCheck(Job):
    """A planted bug of `Job` itself: a restarted worker is mistaken for its earlier process."""

    def has_incarnation(self, member: Member, incarnation: int) -> bool:
        """Accept any incarnation."""
        del member, incarnation
        return True


_DEFINITIONS: Final = {**vars(hubs), **vars(samples), **vars(workers), "NoIncarnationCheck": NoIncarnationCheck}
_BUG_BY_CLASS_NAME: Final = {bug.name.title().replace("_", ""): bug for bug in TrainingBug}
BUG_CLASSES: Final = {
    _BUG_BY_CLASS_NAME[name]: _DEFINITIONS[name] for name in reversed(_DEFINITIONS) if name in _BUG_BY_CLASS_NAME
}
"""The class of each bug. If two override the same method, the one defined later is called first."""


def with_bugs(component: type[Component], bugs: frozenset[TrainingBug]) -> type[Component]:
    """Return a subclass of `component` with those bugs that apply to it, or the class itself if none do.

    A bug applies to the class that it extends and to its subclasses: a bug of `Hub` affects both hubs.
    """
    mixins = [faulty for bug, faulty in BUG_CLASSES.items() if bug in bugs and issubclass(component, faulty.__base__)]
    if not mixins:
        return component
    return cast("type[Component]", type(component.__name__, (*mixins, component), {}))
