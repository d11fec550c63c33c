"""The readable log of a supervisor run, as printed by `--trace` and after a violation.

The log shows faults, calls, changes in the scheduler and committed events. It omits steps without
any of these. It also collects each step's random decisions, which `minimise.py` turns into explicit
schedule entries.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from simharness.support.canonical_json import readable
from simharness.systems.supervisor.world.trace import step_prefix

if TYPE_CHECKING:
    from simharness.systems.supervisor.world.schedule import ScheduleEntry

_OMITTED_FIELDS: Final = ("event", "at", "deadline", "job", "timing", "policy")
"""Event fields that would only clutter the log."""
_TEMPLATES: Final = {
    "CallIssued": "sends {call} {subject}",
    "Created": "{obj} is created",
    "StopLanded": "the Stop of {obj} takes effect",
    "CheckpointsSurvived": "checkpoints that are left: {steps}",
}
"""Format strings for the trace records that need no special handling, by record kind."""


class CauseLog:
    """Builds the log, one step at a time.

    During a step, the world appends to `faults` and `drawn`. After the step it calls `add`, which
    moves their contents to `lines` and `drawn_by_step`.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.faults: list[str] = []
        """Descriptions of the faults injected in the current step."""
        self.drawn: list[ScheduleEntry] = []
        """The random decisions of the current step, as schedule entries."""
        self.drawn_by_step: dict[int, list[ScheduleEntry]] = {}
        """The random decisions of finished steps, by step number."""

    def add(self, step: int, now_ns: int, actor: str, records: Sequence[Mapping[str, Any]]) -> None:
        """Finish a step: log its faults and the trace records from `RecordingChecker`."""
        for fault in self.faults:
            self._add_line(step, now_ns, "fault", fault)
        self.faults.clear()
        if self.drawn:
            self.drawn_by_step[step] = self.drawn
            self.drawn = []
        for record in records:
            for text in _describe_record(record):
                self._add_line(step, now_ns, record.get("incarnation", actor), text)

    def violation(self, step: int, now_ns: int, invariant: str, message: str) -> None:
        """Log the violation that ended the run."""
        self._add_line(step, now_ns, "VIOLATION", f"invariant {invariant}: {message}")

    def _add_line(self, step: int, now_ns: int, actor: str, text: str) -> None:
        self.lines.append(f"{step_prefix(step, now_ns)}  {actor:<12} {text}")


def _describe_record(record: Mapping[str, Any]) -> Iterator[str]:
    """Yield the log lines for a trace record. Reads, proposals and Finds have none."""
    match record:
        case {"kind": "Acknowledged", "version": version, "batch": batch}:
            for event in batch:
                fields = " ".join(
                    f"{name}={readable(value)}" for name, value in event.items() if name not in _OMITTED_FIELDS
                )
                yield f"record {version}: {event['event']} {fields}".rstrip()
        case {"kind": "Changed", "obj": obj, "field": "state", "old": old, "new": new}:
            yield f"{obj} goes from {old} to {new}"
        case {"kind": "Changed", "obj": obj, "field": flag, "new": is_set}:
            yield f"{obj} is {flag}" if is_set else f"{obj} is no longer {flag}"
        case {"kind": "Trainer", "key": key, "alive": alive}:
            yield f"{key} {'starts' if alive else 'ends'}"
        case {"kind": kind} if kind in _TEMPLATES and record.get("call") != "Find":
            yield _TEMPLATES[kind].format(**record)
