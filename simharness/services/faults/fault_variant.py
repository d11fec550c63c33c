"""The ways in which a service test can disturb one operation, such as a request.

The fault list (`fault_list.py`) pairs each operation with the variants that apply to it. In the
labels, "it" is the operation, the *caller* is the process that started it, and the *other* process
is the one being called. To *hold* a message is to delay it.
"""

from enum import Enum
from typing import Final


class FaultVariant(Enum):
    """One way to fail at a fault point. The value is its label in reports."""

    REPLY_LOST = "the reply is lost"
    DIES_AFTER = "the caller dies after it"
    HELD_BRIEFLY = "it is held briefly"
    REQUEST_LOST = "the request is lost"
    TAKES_EFFECT_LATE = "it takes effect after the caller saw a reset"
    CALLER_STOPPED = "the caller gets SIGTERM and restarts"
    CHILD_KILLED = "a child process is killed"
    LEASE_EXPIRES = "the caller is paused beyond leases"
    REPLY_HELD = "the reply or pushed message is held briefly"
    DIES_BEFORE = "the caller dies before it"
    CALLER_LOSES_POWER = "the caller loses power"
    CALLER_KEEPS_NAMES = "the caller loses power, and keeps file names but no unsynced data"
    HELD_LONG = "it is held beyond timeouts"
    CALLER_PAUSED = "the caller is paused beyond timeouts"
    OTHER_EXITS = "the other process dies"
    OTHER_LOSES_POWER = "the other machine dies"
    OTHER_KEEPS_NAMES = "the other machine loses power, and keeps file names but no unsynced data"
    OTHER_STOPPED = "the other process gets SIGTERM and restarts"
    LONG_OUTAGE = "the other process is unavailable beyond leases"
    STALLS = "it stalls"
    ISOLATED = "it is cut off from the other servers, but not from clients"

    @property
    def weight(self) -> int:
        """The variant's cost when the fault list is sorted. Cheaper variants are tried earlier.

        A variant of weight 1 is tried at about five occurrences of a request before a variant of
        weight 5 is tried at the first.
        """
        return _WEIGHTS.get(self, _DEFAULT_WEIGHT)


_DEFAULT_WEIGHT: Final = 5
_WEIGHTS: Final = {
    FaultVariant.REPLY_LOST: 1,
    FaultVariant.DIES_AFTER: 2,
    FaultVariant.HELD_BRIEFLY: 2,
    FaultVariant.REQUEST_LOST: 3,
    FaultVariant.TAKES_EFFECT_LATE: 3,
    FaultVariant.CALLER_STOPPED: 3,
    FaultVariant.CALLER_KEEPS_NAMES: 3,
    FaultVariant.OTHER_KEEPS_NAMES: 3,
    FaultVariant.CHILD_KILLED: 4,
    FaultVariant.LONG_OUTAGE: 8,
}
"""Most known bugs need a reset, a dead caller or a brief hold. Long faults find few, and take the most CPU time.

A power cut that keeps the names goes before one that keeps nothing, because it also loses all unsynced data.
"""
