"""What all processes of a training job derive from the scenario, and how they average gradients.

`Job` holds the configuration, the samples, the step planner and the initial state. `Weighting` is a
class of its own so that the planted bugs in `bugs/` can override its methods.
"""

from collections.abc import Callable, Sequence
from typing import TypeVar

from simharness.systems.training.config import TARGET_BITS, TrainConfig
from simharness.systems.training.data import Draws, draw_data, draw_start
from simharness.systems.training.float_arithmetic import GradientKernel, vector, zeros
from simharness.systems.training.messages import HUB, Contribution
from simharness.systems.training.plan import Member, Planner
from simharness.systems.training.state import TrainState

Component = TypeVar("Component")


class Job:
    """The shared data of a job's processes. It never changes, so all of them can use one instance.

    Args:
        config: The job's configuration.
        stream: Returns the seeded random stream with a given label, such as `data` or `init`.
    """

    def __init__(self, config: TrainConfig, stream: Callable[[str], Draws]) -> None:
        self.config = config
        self.kernel = GradientKernel(config, draw_data(stream("data"), config))
        self.planner = self.class_of(Planner)(config, stream)
        self.start = TrainState(
            step=0,
            generation=0,
            epoch=0,
            consumed=0,
            samples=config.samples,
            weights=vector(draw_start(stream("init"), config), TARGET_BITS),
            momentum=zeros(config.entries),
        )
        self.start_digest = self.start.digests().whole

    def class_of(self, component: type[Component]) -> type[Component]:
        """Return the class to instantiate for a component. `JobWithBugs` substitutes faulty subclasses."""
        return component

    def name(self, index: int) -> str:
        """Return the peer id for a worker index or for `HUB`."""
        return self.config.hub if index == HUB else self.config.workers[index]

    def finished(self, step: int) -> bool:
        """Return whether the job is complete after this many steps."""
        return 0 < self.config.steps <= step

    def has_incarnation(self, member: Member, incarnation: int) -> bool:
        """Return whether the member is this very process, and not an earlier or later start of the worker."""
        return member.incarnation == incarnation

    def includes(self, members: Sequence[Member], worker: int, incarnation: int) -> bool:
        """Return whether a process is one of these members."""
        return any(member.worker == worker and self.has_incarnation(member, incarnation) for member in members)

    def members_record(self, members: Sequence[Member]) -> list[list[str | int]]:
        """Return the members as `[peer id, incarnation]` pairs, for trace records."""
        return [[self.name(member.worker), member.incarnation] for member in members]


class Weighting:
    """Averages gradients so that every sample has the same weight.

    Workers exchange sums and sample counts, and divide only once at the end. A mean of the workers'
    means would give too much weight to the samples of small batches.
    """

    def __init__(self, config: TrainConfig) -> None:
        self._config = config

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Return the vector to send for a gradient sum over `count` samples."""
        del count
        return sums

    def mean(
        self,
        kernel: GradientKernel,
        sums: bytes,
        contributions: Sequence[Contribution],
        members: Sequence[Member],
        *,
        scale: int,
    ) -> bytes:
        """Return the mean gradient of a step, given the sum of what its members have sent."""
        divisor, stats_divisor = self._divisors(contributions, members)
        return kernel.mean(sums, scale=scale, divisor=divisor, stats_divisor=stats_divisor)

    def _divisors(self, contributions: Sequence[Contribution], members: Sequence[Member]) -> tuple[int, int]:
        """Return the divisors of the gradient and of the running statistics."""
        del members
        count = sum([contribution.samples for contribution in contributions]) or 1  # only a bug leads to an empty step
        return count, count


def has_elapsed(now_ns: int, since_ns: int, wait_ns: int) -> bool:
    """Return whether `wait_ns` has passed since `since_ns`.

    A clock that was set back before `since_ns` ends the wait instead of prolonging it. This is safe
    because only the job's progress depends on timeouts, never its correctness.
    """
    return now_ns - since_ns >= wait_ns or now_ns < since_ns
