"""The claim that writes succeed during faults.

An *outage* is a crash, a stop, a pause, a cut or an action. The claim applies while all faults are outages, and hit
only peers that the system can do without. The other members are *healthy*.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from simharness.services.guest.workloads.workload import violation
from simharness.services.shared.world_requests import FaultPeriod
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_S

AVAILABILITY_RULE: Final = "available during faults"


@checked
class Availability:
    """The claim that a write succeeds within `seconds`, while the faults leave a connected majority of the members.

    Args:
        seconds: The longest time without a successful write. Allow for a failover.
        despite: A service. The claim then applies while only that service is down, even with all its replicas.

    Raises:
        InputError: If `seconds` is not positive.

    Example:
        >>> claim = sim.workloads.Availability(seconds=10)
        >>> without_coordinator = sim.workloads.Availability(seconds=10, despite="etcd")
    """

    def __init__(self, seconds: float, *, despite: str = "") -> None:
        if not 0 < seconds < math.inf:
            raise ArgumentError("sim.workloads.Availability(seconds)", "must be a positive number")
        self.seconds = seconds
        self.despite = despite


class Attempt(NamedTuple):
    """An operation, with the time at which it succeeded or its client gave up."""

    operation: Operation
    end_ns: int
    is_write: bool


class AvailabilityJudge:
    """Judges the claim for one run. All times are those of the test's clock.

    Args:
        seconds: As in `Availability`.
        members: The members of the workload.
        expendable: The peers of `despite`. Empty if the claim is about a majority.
        faults: All faults of the run.
    """

    def __init__(
        self, seconds: float, members: Sequence[str], expendable: Collection[str], faults: Sequence[FaultPeriod]
    ) -> None:
        self._seconds = seconds
        self._limit_ns = round(seconds * NS_PER_S)
        self._members = members
        self._expendable = expendable
        self._faults = faults
        self._changes_ns = [at_ns for fault in faults for at_ns in (fault.start_ns, fault.end_ns + 1)]
        """The instants at which a fault begins or has ended."""

    def has_applied(self, from_ns: int, until_ns: int) -> bool:
        """Tell whether an outage to which the claim applies has outlasted its limit, while the clients worked."""
        for start_ns in [from_ns, *self._changes_ns]:
            end_ns = start_ns + self._limit_ns
            has_outage = any(fault.start_ns <= start_ns and end_ns <= fault.end_ns for fault in self._faults)
            if has_outage and from_ns <= start_ns and end_ns <= until_ns and self._healthy(start_ns, end_ns):
                return True
        return False

    def violation(self, attempts: Sequence[Attempt]) -> Judgement | None:
        """Return a `Fail` for the first time without a write that is too long. `attempts` are in the order of their start."""
        for since_ns, served_ns in self._silences(attempts):
            if any(since_ns < fault.start_ns <= since_ns + self._limit_ns for fault in self._faults):
                continue  # each fault may need another failover
            failures = [each for each in attempts if not each.operation.is_ok and each.end_ns < served_ns]
            if (judgement := self._violation_since(since_ns, failures)) is not None:
                return judgement
        return None

    def doubt(self, attempts: Sequence[Attempt], until_ns: int) -> str:
        """Describe a time in which the claim applied and no write succeeded, if there is one. That alone is no violation."""
        for since_ns, _ in self._silences(attempts):
            end_ns = since_ns + self._limit_ns
            if end_ns <= until_ns and self._healthy(since_ns, end_ns):
                reason = "too few were tried to fail the test, or faults followed each other too closely"
                return f"no write succeeded for more than {self._seconds:g} s, but {reason}"
        return ""

    def _silences(self, attempts: Sequence[Attempt]) -> Iterator[tuple[int, float]]:
        """Yield each period without a successful write that exceeds the limit. It begins at a success, a fault or a repair."""
        successes_ns = sorted(each.end_ns for each in attempts if each.is_write and each.operation.is_ok)
        first_ns = attempts[0].operation.start if attempts else 0
        for served_ns, next_served_ns in pairwise([first_ns, *successes_ns, math.inf]):
            if next_served_ns - served_ns <= self._limit_ns:
                continue
            for since_ns in sorted([int(served_ns), *[at_ns for at_ns in self._changes_ns if served_ns < at_ns]]):
                if next_served_ns - since_ns > self._limit_ns:
                    yield since_ns, next_served_ns

    def _violation_since(self, since_ns: int, failures: Iterable[Attempt]) -> Judgement | None:
        """Return a `Fail` if each healthy member has failed a write that began after the limit.

        A client's first failure does not count, because its connection may date from before a restart.
        """
        first_failures: dict[object, Operation] = {}
        late_writes: dict[str | None, Operation] = {}
        until_ns = since_ns
        for attempt in failures:
            operation = attempt.operation
            if operation.start < since_ns or first_failures.setdefault(operation.client, operation) is operation:
                continue
            if attempt.is_write and operation.start > since_ns + self._limit_ns and operation.member not in late_writes:
                if operation.member not in self._healthy(since_ns, attempt.end_ns):
                    continue
                late_writes[operation.member] = operation
                until_ns = max(until_ns, attempt.end_ns)
                healthy = self._healthy(since_ns, until_ns)
                if healthy and all(member in late_writes for member in healthy):
                    note = f"no write succeeds for more than {self._seconds:g} s, although {self._excuse(healthy)}"
                    return violation(note, *[late_writes[member] for member in healthy])
        return None

    def _excuse(self, healthy: Sequence[str]) -> str:
        if self._expendable:
            return f"the faults spare all peers but {', '.join(self._expendable)}"
        return f"no fault hits {', '.join(healthy)}"

    def _healthy(self, from_ns: int, until_ns: int) -> list[str]:
        """Return the members that no fault hits in a period, or none if the claim does not apply to the whole period."""
        allowed = self._expendable or self._members
        hit: set[str] = set()
        for fault in self._faults:
            if fault.start_ns <= until_ns and from_ns <= fault.end_ns:
                sides = [side for side in fault.sides if set(side) <= set(allowed)]
                if not sides:
                    return []
                hit.update(min(sides, key=lambda side: len(hit.union(side))))
        healthy = [member for member in self._members if member not in hit]
        return healthy if self._expendable or 2 * len(healthy) > len(self._members) else []
