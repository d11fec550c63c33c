"""Choose which workers train together, so that a lasting fault cannot abort every attempt at a step.

The coordinator (`Hub`) asks for a new list of members, a view, after each failure. Two mechanisms keep
faulty workers out:

- Blame lasts until the step is committed. A failed worker is excluded. The hub cannot tell which end
  of a broken link is faulty, so it admits at most one of them, as in Jehl, "Quorum Selection for
  Byzantine Fault Tolerance" (ICDCS 2019).
- A hold-off is the time that an excluded worker must wait before it rejoins. It doubles with each
  failure, like the restart backoff of a container in Kubernetes.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from simharness.systems.training.job import has_elapsed

MAX_DOUBLINGS: Final = 5
"""Limits the growth of a hold-off."""

_MAX_BRANCHES: Final = 4_096
"""The search is exponential in the worst case. With this limit it is complete for up to 12 workers."""

Culprits = tuple[int, ...]
"""Worker indices: `(worker,)` for a failed worker, or `(waiting, awaited)` for a broken link."""


class _Penalty(NamedTuple):
    failures: int = 0
    since_ns: int = 0
    hold_off_ns: int = 0


class _Distrust(NamedTuple):
    """The sort key of a candidate, most important field first. Lower values are admitted first."""

    is_held_off: bool
    is_newcomer: bool
    failures_in_step: int
    past_failures: int
    was_awaited: bool


class Admission:
    """The failures of the current step, and each worker's hold-off. Neither survives a hub restart.

    After a failure, call `blame`, then `choose`, then `hold_off` for each blamed member that lost its
    place. Call `forget` when the step is committed.

    Args:
        hold_off_ns: The length of a hold-off before any doubling.
    """

    def __init__(self, hold_off_ns: int) -> None:
        self._hold_off_ns = hold_off_ns
        self._culprits: list[Culprits] = []
        """The culprits of the current step, oldest first."""
        self._penalties: dict[int, _Penalty] = {}

    def blame(self, culprits: Sequence[Culprits]) -> None:
        """Keep each of these workers, and one end of each of these links, out of the views of this step."""
        self._culprits = [old for old in self._culprits if old not in culprits]
        self._culprits.extend(culprits)

    def forget(self) -> None:
        """Forget the failures of the step, after its commit or at a pause. The hold-offs continue."""
        self._culprits = []

    def is_blamed(self, worker: int) -> bool:
        """Return whether a worker had a part in a failure of this step."""
        return any(worker in failure for failure in self._culprits)

    def hold_off(self, worker: int, now_ns: int, *, crashed: bool) -> None:
        """Count a worker's failure and start its hold-off."""
        failures, since_ns, _ = self._penalties.get(worker, _Penalty())
        max_hold_off_ns = self._hold_off_ns << MAX_DOUBLINGS
        if has_elapsed(now_ns, since_ns, 2 * max_hold_off_ns):
            failures = 0
        wait_ns = self._hold_off_ns << min(failures, MAX_DOUBLINGS)
        if crashed and failures == 0:
            wait_ns = 0  # most crashes do not repeat
        self._penalties[worker] = _Penalty(failures + 1, now_ns, wait_ns)

    def is_held_off(self, worker: int, now_ns: int) -> bool:
        """Return whether a worker must still wait."""
        penalty = self._penalties.get(worker)
        return penalty is not None and not has_elapsed(now_ns, penalty.since_ns, penalty.hold_off_ns)

    def choose(
        self, workers: Sequence[int], proven: Collection[int], enough: Callable[[Sequence[int]], bool], now_ns: int
    ) -> list[int]:
        """Return the members of a view, in ascending order.

        A worker that is held off is admitted only if the job needs it, which ends its hold-off. If
        too few workers remain, the oldest failures are ignored, since their cause may have ended.

        Args:
            workers: The candidates. `enough(workers)` must be true.
            proven: The members of the last commit. A worker that joins does not displace them.
            enough: Tells whether the job can continue with some workers.
            now_ns: The hub's clock.
        """
        held_off = [worker for worker in workers if self.is_held_off(worker, now_ns)]
        involved = Counter(worker for failure in self._culprits for worker in failure)
        awaited = [failure[-1] for failure in self._culprits]

        def distrust(worker: int) -> _Distrust:
            return _Distrust(
                is_held_off=worker in held_off,
                is_newcomer=worker not in proven,
                failures_in_step=involved[worker],
                past_failures=self._penalties.get(worker, _Penalty()).failures,
                was_awaited=worker in awaited,
            )

        ranked = sorted(workers, key=distrust)
        for ignored_count in range(len(self._culprits) + 1):
            members = _find_compatible_workers(ranked, held_off, self._culprits[ignored_count:], enough)
            if members is not None:
                for worker in members:
                    if worker in held_off:
                        self._penalties[worker] = self._penalties[worker]._replace(hold_off_ns=0)
                return sorted(members)
        raise AssertionError("all candidates together are enough")


def _find_compatible_workers(
    ranked: Sequence[int],
    reserve: Collection[int],
    culprits: Iterable[Culprits],
    enough: Callable[[Sequence[int]], bool],
) -> list[int] | None:
    """Search depth-first for enough workers, without a failed worker or both ends of a broken link.

    Workers are admitted greedily in the order of `ranked`. Those in `reserve` must be ranked last,
    and are admitted only while the others are not enough. Returns None if no solution is found.
    """
    # A failed worker becomes a conflict with itself.
    conflicts = {(failure[0], failure[-1]) for failure in culprits}
    eligible = [worker for worker in ranked if (worker, worker) not in conflicts]
    # A branch is the workers chosen so far, and the undecided workers that are compatible with them.
    branches: list[tuple[list[int], list[int]]] = [([], eligible)]
    for _ in range(_MAX_BRANCHES):
        if not branches:
            break
        chosen, undecided = branches.pop()
        if not enough(chosen + undecided):
            continue
        if not undecided or (undecided[0] in reserve and enough(chosen)):
            return chosen
        first, *others = undecided
        compatible = [other for other in others if (first, other) not in conflicts and (other, first) not in conflicts]
        if compatible != others:
            # Leaving a worker out can only help if it conflicts with another.
            branches.append((chosen, others))
        branches.append(([*chosen, first], compatible))
    return None
