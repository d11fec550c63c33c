"""The parts of a run in production's format."""

from typing import Annotated, Any, NamedTuple

import msgspec

_Count = Annotated[int, msgspec.Meta(ge=0)]


class CaptureFacts(NamedTuple):
    """Facts about the whole run. Times are Unix milliseconds, or virtual milliseconds if the run was simulated. None if unknown."""

    run_id: str
    start_ms: int | None
    end_ms: int | None
    finalize_received: bool


class Exact(NamedTuple):
    """Data that production's event records have no field for: the time in ns, the line in `events.ndjson`, the kind tag."""

    virtual_time_ns: _Count
    line: _Count
    kind_tag: str


class NodeEvent(NamedTuple):
    """An event record of one node."""

    label: str
    record: dict[str, Any]
    exact: Exact | None
    """None if no simulation recorded the event: the run was not simulated, or the export derived the record from others."""


class ExactTime(NamedTuple):
    """Data that production's snapshots have no field for: the time in ns, and the kind tag."""

    virtual_time_ns: _Count
    kind_tag: str


class NodeSnapshot(NamedTuple):
    """A snapshot of one node. `number` starts at 0."""

    label: str
    number: int
    document: dict[str, Any]
    exact: ExactTime | None
