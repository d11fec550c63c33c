"""The data that all processes of a job share: configuration, samples, arithmetic, plans and state 0, all set by the scenario."""

from collections.abc import Callable, Sequence
from typing import TypeVar

from simharness.systems.training.config import TARGET_BITS, TrainConfig
from simharness.systems.training.data import Draws, draw_data, draw_start
from simharness.systems.training.float_arithmetic import GradientKernel, vector, zeros
from simharness.systems.training.messages import HUB, Contribution
from simharness.systems.training.plan import Member, Planner
from simharness.systems.training.state import TrainState

Part = TypeVar("Part")


class Job:
    """The shared data of a job's processes. It never changes, so all of them can use one instance.

    Args:
        config: The job's configuration.
        stream: Gives the stream of a label: `data`, `init`, `perm/<epoch>/<worker id>`, `perm/<epoch>/*`.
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

    def class_of(self, part: type[Part]) -> type[Part]:
        """Return the class to use for a part of a process. Tests replace some of them (`bugs/`)."""
        return part

    def name(self, index: int) -> str:
        """Return the id of a sender index."""
        return self.config.hub if index == HUB else self.config.workers[index]

    def finished(self, step: int) -> bool:
        """Tell whether the state of this step is the last one that the job needs."""
        return 0 < self.config.steps <= step

    def is_process(self, member: Member, incarnation: int) -> bool:
        """Tell whether a member has this incarnation, and not another one of the same worker."""
        return member.incarnation == incarnation

    def includes(self, members: Sequence[Member], worker: int, incarnation: int) -> bool:
        """Tell whether a process is one of these members."""
        return any(member.worker == worker and self.is_process(member, incarnation) for member in members)

    def members_record(self, members: Sequence[Member]) -> list[list[str | int]]:
        """Return members in the form of the records."""
        return [[self.name(member.worker), member.incarnation] for member in members]


class Weighting:
    """The weighting by samples of one process: what a worker sends for its batch, and what the sum of all is divided by.

    Workers exchange sums and counts, never means: a mean cannot be weighted again later (design, T1).
    """

    def __init__(self, config: TrainConfig) -> None:
        self._config = config

    def outgoing(self, sums: bytes, count: int) -> bytes:
        """Return what travels for a gradient sum of `count` samples: the sum."""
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
        """Return the divisor of the gradient and that of the statistics: how many samples contributed, for both."""
        del members
        count = sum([each.samples for each in contributions]) or 1  # only a bug leads to an empty step
        return count, count


def over(now_ns: int, since_ns: int, wait_ns: int) -> bool:
    """Tell whether a wait that began at `since_ns` has ended. A clock that went back ends it too (T10)."""
    return now_ns - since_ns >= wait_ns or now_ns < since_ns
