"""All requests of the test peer to the orchestrator, and the log record that carries one; see `shared/world_requests.py`."""

import msgspec

from simharness.consistency.script import CheckRequest
from simharness.services.shared.world_requests import (
    AwaitEndOfWork,
    BeginExample,
    CountSentFaults,
    EndFault,
    GetCondition,
    GetEvents,
    GetExitOnRemoval,
    GetExtraTime,
    GetFaultPeriods,
    GetFaultTimeLeft,
    GetMore,
    GetOutput,
    GetStartNotes,
    GetStatus,
    GetTest,
    GetUptime,
    HasDeadWorkers,
    Inject,
    NameFault,
    ReadSqlite,
    ReplaceDisk,
    StartPeer,
)

WorldRequest = (
    CheckRequest
    | GetTest
    | BeginExample
    | AwaitEndOfWork
    | StartPeer
    | GetStatus
    | GetOutput
    | GetEvents
    | Inject
    | NameFault
    | EndFault
    | CountSentFaults
    | GetFaultTimeLeft
    | GetExtraTime
    | HasDeadWorkers
    | ReadSqlite
    | GetFaultPeriods
    | GetUptime
    | GetCondition
    | GetStartNotes
    | GetExitOnRemoval
    | ReplaceDisk
    | GetMore
)


class RequestEnvelope(msgspec.Struct, frozen=True):
    """The fields of the log record."""

    port: int
    """The UDP port at which the caller waits for the reply. Each call has its own."""
    request: WorldRequest
