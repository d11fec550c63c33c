"""The lock workload.

A *grant* is an `acquire` that has got the lock. Its client certainly *holds* the lock from the end of
the grant until its `release` begins, or until its lease may have expired.
"""

import math
import random
import time
from collections.abc import Sequence
from itertools import permutations
from typing import Final, NamedTuple

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import Workload, successful, violation
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_S

_HOLD_SECONDS: Final = (0.01, 0.1, 1, 10)
"""Short holds give many grants. Long ones last through a failover, and show a lease that ends early."""
_HOLD_WEIGHTS: Final = (4, 3, 2, 1)
_USED_SHARE_OF_LEASE: Final = 0.9
_MIN_CLIENTS: Final = 2
"""A single client cannot test mutual exclusion."""


class _Hold(NamedTuple):
    grant: Operation
    release: Operation
    start: int
    end: int
    """It is before `start` if the grant has arrived after its lease."""


class Lock(Workload):
    """Two clients never hold the lock at once, fencing tokens rise, and the lock is available again after the faults.

    The client class has these methods:

    - `acquire()` returns the fencing token as an integer, or True if the lock has no tokens. It returns False or None
      if the lock is taken. It may also wait for the lock.
    - `release()` gives up the lock that this client has just acquired.

    A client holds the lock for up to ten seconds. A failed `release` is not retried, and an `acquire` whose reply is lost is
    never released. So the lock must free itself, through a lease or when `close()` ends the session.

    Source: Kleppmann, "How to do distributed locking", 2016.

    Args:
        lease_seconds: How long the lock lasts at least, from the start of `acquire`. With None, it lasts until `release`.

    Raises:
        InputError: If `lease_seconds` is not a positive number.

    Example:
        >>> workload = sim.workloads.Lock(lease_seconds=10)
    """

    calls = (Call("acquire", returns=int | bool | None, undo="release"), Call("release"))
    lag_symptom = "does not grant the lock"
    allows_compaction = True

    def __init__(self, lease_seconds: float | None = None) -> None:
        if lease_seconds is not None and not 0 < lease_seconds < math.inf:
            raise ArgumentError("sim.workloads.Lock(lease_seconds)", "must be a positive number, or None")
        self._lease_ns = None if lease_seconds is None else round(lease_seconds * NS_PER_S)
        self._max_hold_seconds = (lease_seconds or math.inf) * _USED_SHARE_OF_LEASE

    def step(self, client: RecordingClient) -> None:
        """Try to acquire the lock, and hold it for a while."""
        if _is_granted(client.acquire()):
            (seconds,) = random.choices(_HOLD_SECONDS, _HOLD_WEIGHTS)
            sleep(min(seconds, self._max_hold_seconds))
            client.release()

    def is_write(self, operation: Operation) -> bool:
        """Cover both calls. An `acquire` that finds the lock taken has succeeded too."""
        del operation
        return True

    def finish(self, client: RecordingClient) -> bool:
        """Try to acquire the lock, and return whether any client has got it meanwhile. An unfair lock may starve this one."""
        began_ns = time.monotonic_ns()
        if _is_granted(client.acquire()):
            client.release()
        grants = [acquire for acquire in successful(client.history, "acquire") if _is_granted(acquire.result)]
        return any(grant.end is not None and grant.end >= began_ns for grant in grants)

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Compare each pair of grants."""
        holds = self._holds(history)
        certain_holds = [hold for hold in holds if hold.start < hold.end]
        if not certain_holds:
            note = "each lease may have expired before its `acquire` returned"
            return Judgement("Inconclusive", note, next_step="Make the lease longer", is_vacuous=True)
        for first, second in permutations(certain_holds, 2):
            if first.start <= second.start < first.end:
                note = f"{second.grant.client} gets the lock while {first.grant.client} holds it"
                return violation(note, first.grant, second.grant, first.release)
        with_tokens = [hold for hold in holds if hold.grant.result is not True]
        for first, second in permutations(with_tokens, 2):
            # If the reply arrived within the lease, the lock was still held then, so the reply's time orders the grant.
            # A later reply may belong to an old grant, so only the start of `acquire` counts.
            second_granted_after = second.start if second.start < second.end else second.grant.start
            is_earlier = first.start < second_granted_after
            if first.grant.result == second.grant.result or (is_earlier and first.grant.result > second.grant.result):
                note = f"the fencing token does not rise: {first.grant.result} is followed by {second.grant.result}"
                return violation(note, first.grant, second.grant)
        if len({operation.client for operation in history}) < _MIN_CLIENTS:
            note = "only one client has asked for the lock"
            return Judgement("Inconclusive", note, next_step="Raise `clients`", is_vacuous=True)
        return Judgement("Pass", f"none of {len(certain_holds)} holders overlaps with another")

    def _holds(self, history: Sequence[Operation]) -> list[_Hold]:
        """Return a hold for each grant, in the order of their releases."""
        holds = []
        latest_acquires = {}
        for operation in history:
            if operation.call == "acquire":
                latest_acquires[operation.client] = operation
                continue
            grant = latest_acquires[operation.client]
            assert grant.end is not None  # only a grant is released
            end = operation.start if self._lease_ns is None else min(operation.start, grant.start + self._lease_ns)
            holds.append(_Hold(grant, operation, grant.end, end))
        return holds


def _is_granted(result: int | bool | None) -> bool:  # noqa: FBT001  # it is a result, not a switch
    return result is not None and result is not False  # the token 0 is a grant
