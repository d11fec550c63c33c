"""The text and the role of each event that programs and test functions record."""

from collections.abc import Mapping
from typing import Any, Final

from simharness.processes.faults.delays import PROGRAM_STALLED, PROGRAM_SYNC_DELAYED
from simharness.processes.faults.sockets import PROGRAM_SOCKET_FAULT
from simharness.processes.report.program_report import failure_title, is_cut_off
from simharness.processes.shared.interactions import INTERACTION
from simharness.processes.shared.program_events import (
    PROGRAM_CHILD_KILLED,
    PROGRAM_DATA_LOST,
    PROGRAM_GOAL,
    PROGRAM_PRINTED,
    PROGRAM_REFUSAL_REPEATED,
    PROGRAM_STARTED,
    PROGRAM_WAITING,
    Excuse,
    program_output,
)
from simharness.processes.shared.service_events import is_test_event
from simharness.report.story.event_meaning import Meaning, Role
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED

_FAULT_EFFECTS: Final = (
    PROGRAM_SOCKET_FAULT,
    PROGRAM_STALLED,
    PROGRAM_SYNC_DELAYED,
    PROGRAM_DATA_LOST,
    PROGRAM_CHILD_KILLED,
)
_ALWAYS_ROUTINE: Final = (
    PROGRAM_PRINTED,
    PROGRAM_STARTED,
    "ProgramEnded",
    PROGRAM_WAITING,
    PROGRAM_REFUSAL_REPEATED,
    PROGRAM_GOAL,
)


def describe_event(event: Mapping[str, Any]) -> Meaning | None:
    """Implement the hook `describe_event`."""
    kind = str(event.get("kind"))
    if kind == INTERACTION:
        return Meaning(role=Role.HIDDEN)
    if is_test_event(kind):
        return Meaning(role=Role.BOOKKEEPING)
    if kind.startswith("Program"):
        return Meaning(failure_title(event) or program_output(event), _role_of(event))
    return None


def _role_of(event: Mapping[str, Any]) -> Role:
    if is_cut_off(event):
        return Role.HIDDEN
    if event["kind"] in _FAULT_EFFECTS:
        return Role.FAULT_EFFECT
    return Role.ROUTINE if _is_routine(event) else Role.ORDINARY


def _is_routine(event: Mapping[str, Any]) -> bool:
    if event["kind"] == "ProgramLogged":
        return event.get("level") not in ("WARNING", "ERROR", "CRITICAL")
    if event["kind"] == PROGRAM_ERROR_TOLERATED:  # the row of its request shows why the test has retried
        return event.get("excuse") == Excuse.RETRIED
    return event["kind"] in _ALWAYS_ROUTINE
