"""A readable log of a run: faults, changes of the world, and the events that supervisors commit.

Steps without any of these are left out.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from simharness.support.canonical_json import readable
from simharness.support.units import NS_PER_MS, NS_PER_S

if TYPE_CHECKING:
    from simharness.systems.supervisor.world.schedule import ScheduleEntry

_LEFT_OUT: Final = ("event", "at", "deadline", "job", "timing", "policy")
"""Fields of events that say little."""
_SENTENCES: Final = {
    "CallIssued": "sends {call} {subject}",
    "Created": "{obj} is created",
    "StopLanded": "the Stop of {obj} takes effect",
    "CheckpointsSurvived": "checkpoints that are left: {steps}",
}
"""The sentences of other records."""


class CauseLog:
    """The lines of a run. `faults` takes the descriptions of faults as they happen."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.faults: list[str] = []
        self.drawn: list[ScheduleEntry] = []
        """Drawn events of this step, as entries of a schedule."""
        self.drawn_by_step: dict[int, list[ScheduleEntry]] = {}
        """The drawn events of each step."""

    def add(self, step: int, now_ns: int, actor: str, records: Sequence[Mapping[str, Any]]) -> None:
        """Add what one step caused."""
        for fault in self.faults:
            self._line(step, now_ns, "fault", fault)
        self.faults.clear()
        if self.drawn:
            self.drawn_by_step[step] = self.drawn
            self.drawn = []
        for record in records:
            for says in _sentences(record):
                self._line(step, now_ns, record.get("incarnation", actor), says)

    def violation(self, step: int, now_ns: int, invariant: str, message: str) -> None:
        """Add the end of the run."""
        self._line(step, now_ns, "VIOLATION", f"invariant {invariant}: {message}")

    def _line(self, step: int, now_ns: int, actor: str, says: str) -> None:
        seconds, rest = divmod(now_ns, NS_PER_S)
        self.lines.append(f"{step:5} {seconds:6}.{rest // NS_PER_MS:03} s  {actor:<12} {says}")


def _sentences(record: Mapping[str, Any]) -> Iterator[str]:
    """Yield what a record of the checks says; nothing for reads, proposals and searches."""
    match record:
        case {"kind": "Acknowledged", "version": version, "batch": batch}:
            for event in batch:
                fields = " ".join(f"{name}={readable(value)}" for name, value in event.items() if name not in _LEFT_OUT)
                yield f"record {version}: {event['event']} {fields}".rstrip()
        case {"kind": "Changed", "field": field, "old": old, "new": new}:
            change = f"goes from {old} to {new}" if field == "state" else f"is {'' if new else 'no longer '}{field}"
            yield f"{record['obj']} {change}"
        case {"kind": "Trainer", "key": key, "alive": alive}:
            yield f"{key} {'starts' if alive else 'ends'}"
        case {"kind": kind} if kind in _SENTENCES and record.get("call") != "Find":
            yield _SENTENCES[kind].format(**record)
