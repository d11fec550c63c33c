"""The events that the test function of a service test records.

That function runs in a process, the *test peer*, and the `services` package drives the other peers for it. The names are
here because the reports of processes read these events too. They are part of the bundle format.
"""

from enum import StrEnum
from typing import Final

import msgspec

from simharness.processes.shared.interactions import INTERACTION
from simharness.simulator.hosts.external import STATUS_EVENT, WORKLOAD_FAILED

TEST_PEER: Final = "test"
"""The peer that runs the test function."""


TEST_IMPORTED: Final = "TestImported"
"""The test peer imported the test module. `system` is the `ServiceSystem.outline` that it found there."""
TEST_BEGAN: Final = "TestBegan"
"""The test `function` starts with its `arguments`.

All services are ready, and any `prepared_by` has returned.
"""
TEST_RETURNED: Final = "TestReturned"
TEST_REJECTED: Final = "TestRejected"
"""The test stopped without a verdict. `cause` is a `Rejection`, and `reason` explains it."""
SERVICE_READY: Final = "ServiceReady"
"""The peer named in `service` became ready, after its first start or a restart."""
FAULTS_BEGAN: Final = "FaultsBegan"
"""The test entered a `world.faults` block. The fields are:

- `faults`: the fault kinds that the block allows.
- `peers`: the service peers that faults may hit.
- `own_faults`: the fault kinds that may hit the test peer.
- `is_alone`: whether the test peer is the only target.
- `outage_ns`: the duration of the longest faults.
- `ranges`, if the block sets options such as `duration_ms`: a sample of the values of each.
- `events`, if the block names the events that trigger faults: their kinds, or None for no triggers.
- `has_leader`, if the block has a function that names the leader.
- `max_corrupted`, if the block sets it.
- `workload`, if the clients of a workload run in the block: its `seconds` in nanoseconds, or 0 if the search may choose.

A block with a workload also has these:

- `members`: the peers that the clients connect to.
- `subject`: the service whose replicas they are, or an empty string.
- `actions`: the names of the operator actions that the block allows.
- `available_ns` and `expendable`, if the test claims availability: the limit, and the peers of `despite`.
"""
LEADER_NAMED: Final = "LeaderNamed"
"""The function of a `world.faults` block, or a poll of a workload, has named a new `leader`.

It is None if the previous leader has denied its role. A sharded system adds the `group`.
"""
MEMBERS_AGREE: Final = "MembersAgree"
"""The members that answer their polls have begun or ceased to `agree` on their leaders."""
ACTION_BEGAN: Final = "ActionBegan"
"""An action at `peer` has connected, and its method is called."""
ACTION_ENDED: Final = "ActionEnded"
"""The action `name` at `peer`, which began at `due_ns`, has an `outcome`. Unless it is done, `error` says why."""
RULES_JUDGED: Final = "RulesJudged"
"""A workload has broken no rule. `rules` says for each whether it had something to judge, and `doubts` why one may not hold.

`operations` counts the calls of its clients, and `timeouts` those that have run out of time.
"""
WORKLOAD_ENDED: Final = "WorkloadEnded"
"""The body of a `world.faults` block has ended. The block stays open for background work and recoveries."""
FAULTS_ENDED: Final = "FaultsEnded"
FAULT_INJECTED: Final = "FaultInjected"
"""The test injected `fault` by hand. The record of the mutation does not say who asked for it."""
FAULT_WITHOUT_EFFECT: Final = "FaultWithoutEffect"
"""The `apply` of a user's fault has returned False, or has raised. The fields are those of `FaultApplied`."""
EVENTS_READ: Final = "EventsRead"
"""The test first asked `world.events` for the event kind in the field `of`.

Some example must record that kind.
"""
LINES_VISITED: Final = "LinesVisited"
"""`lines` has a `VisitedLine` for each line at which a test with `max_stall_ns` could have stalled."""
CHECK_BEGAN: Final = "ConsistencyCheckBegan"
STATE_COMPARED: Final = "StateCompared"
"""The event of a trial that ended in an allowed state. `accepted` lists the accepted differences that it has."""
INCONSISTENCY: Final = "inconsistency"
"""The field of `ProgramFailed` that holds the finding of a consistency check."""

MISTAKES: Final = (
    AssertionError,
    AttributeError,
    IndexError,
    KeyError,
    NameError,
    NotImplementedError,
    RecursionError,
    TypeError,
    UnboundLocalError,
    ValueError,
    ZeroDivisionError,
)
"""Exception types that indicate a bug, whichever exception caused them.

Subclasses do not count, because client libraries derive their own errors from these types.
"""


class ActionOutcome(StrEnum):
    """How an operator action has ended."""

    DONE = "done"
    REFUSED = "refused"
    UNKNOWN = "unknown"
    """It has failed or timed out, and may have had an effect."""


class Rejection(StrEnum):
    """Why a test stops without a verdict."""

    ASSUME = "assume"
    NOTHING_TO_JUDGE = "nothing to judge"
    """A checker found no cases to judge. This counts as a failed `assume`."""
    SKIP = "skip"
    XFAIL = "xfail"
    EXIT = "exit"
    OTHER_PEERS = "other peers"
    """The code and the scenario declare different peers, for example because a saved file is out of date."""
    OTHER_PARAMETERS = "other parameters"
    """The function does not take the arguments of the scenario."""
    CANNOT_CHECK = "cannot check"
    """The check in the field `where`, such as `world.check_workload`, is used wrongly or cannot record a request."""
    NEEDS_EXECUTABLES = "needs executables"
    """The peers are programs, and the test has entered `world.check_consistency`."""
    NOT_IMPORTED = "not imported"
    """The test peer could not import the test module."""
    NOT_RUN = "not run"
    """The pytest session in the test peer did not collect the existing test, or ended before running it."""


def is_test_event(kind: str) -> bool:
    """Tell whether an event kind is the harness's own bookkeeping, which reports omit."""
    return kind in (
        TEST_IMPORTED,
        TEST_BEGAN,
        TEST_RETURNED,
        SERVICE_READY,
        FAULTS_BEGAN,
        LEADER_NAMED,
        STATUS_EVENT,
        MEMBERS_AGREE,
        ACTION_BEGAN,
        ACTION_ENDED,
        RULES_JUDGED,
        WORKLOAD_ENDED,
        FAULTS_ENDED,
        WORKLOAD_FAILED,
        FAULT_INJECTED,
        FAULT_WITHOUT_EFFECT,
        EVENTS_READ,
        LINES_VISITED,
        CHECK_BEGAN,
        STATE_COMPARED,
        INTERACTION,
    )


class VisitedLine(msgspec.Struct, kw_only=True):
    """A line of code at which the test peer could have stalled."""

    line: str
    """In the format of `Stall.line`."""
    visits: int = 0
    is_own: bool
    """Whether the line belongs to the test's project rather than to an installed package."""
    is_concurrent: bool = False
    """Whether the line ran in an event loop, or while another thread existed."""
