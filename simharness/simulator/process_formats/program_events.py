"""The events that record what an unmodified program printed and logged, and how it ended.

A bundle has no floats and no integers beyond 64 bits. Such a value is stored as a table with one tag, `{"$float": "9.5"}`,
so that a check receives what the program logged (ruling PG5).
"""

import json
import numbers
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final, NoReturn

PROGRAM_CHILD_KILLED: Final = "ProgramChildKilled"
PROGRAM_SOCKET_FAULT: Final = "ProgramSocketFault"
"""The event of a connection or a lookup that a fault has hit."""
OBJECT_TAG: Final = "$object"
MASKED_ADDRESS: Final = "0x..."
_MASK: Final = re.compile(rf"{re.escape(MASKED_ADDRESS)}(?!\w)")
_MICROSECOND: Final = timedelta(microseconds=1)


class OpaqueObject:
    """An object that a program logged, and whose text has only its address. All such texts are equal, so none can be compared."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(f"the program logged {self._text}, which a check cannot compare; log its fields instead")

    __eq__ = __hash__ = _refuse


class MaskedString(str):
    """A string of a program in which a memory address is masked. Two that look equal may have had different addresses."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        is_equal = super().__eq__(other)
        if isinstance(other, MaskedString) and other is not self and is_equal:
            raise TypeError(f"cannot compare {self!r}, because its memory address is masked; log an id instead")
        return is_equal

    def __ne__(self, other: object) -> bool:
        return not self == other


_ENCODERS: Final[tuple[tuple[str, Any, Callable[[Any], str]], ...]] = (
    ("$int", numbers.Integral, hex),  # decimal digits take quadratic time to read
    ("$float", numbers.Real, lambda value: repr(float(value))),
    ("$decimal", Decimal, str),
    ("$bytes", bytes | bytearray, lambda value: value.decode("latin-1")),
    ("$datetime", datetime, datetime.isoformat),
    ("$microseconds", timedelta, lambda value: str(value // _MICROSECOND)),
)
_DECODERS: Final[Mapping[str, Callable[[str], object]]] = {
    "$int": lambda text: int(text, 16),
    "$float": float,
    "$decimal": Decimal,
    "$bytes": lambda text: text.encode("latin-1"),
    "$datetime": datetime.fromisoformat,
    "$microseconds": lambda text: int(text) * _MICROSECOND,
    "$json": json.loads,
    OBJECT_TAG: OpaqueObject,
}


def tagged(value: object) -> dict[str, str] | None:
    """Return the table that stands for a value, or None if its type has no tag."""
    match [*value.items()] if isinstance(value, Mapping) else None:
        case [(tag, str(text))] if tag in _DECODERS:  # the program's own table must not be decoded
            return {"$json": json.dumps({tag: text})}
    return next(({tag: encode(value)} for tag, kind, encode in _ENCODERS if isinstance(value, kind)), None)


def untagged(value: Any) -> Any:
    """Return a copy of an event in which each tagged table is its value again. A table that cannot be decoded stays."""
    if isinstance(value, str):
        return MaskedString(value) if _MASK.search(value) else value
    if isinstance(value, list):
        return [untagged(item) for item in value]
    if not isinstance(value, dict):
        return value
    match [*value.items()]:
        case [(tag, str(text))] if tag in _DECODERS:
            try:
                return _DECODERS[tag](text)
            except (ValueError, ArithmeticError, RecursionError):
                return value
    return {name: untagged(item) for name, item in value.items()}


PROGRAM_KIND: Final = "program"
"""The kind of peers that run a program, and the table of their common settings."""
EXECUTABLE_KIND: Final = "executable"
"""The same for peers that run any Linux executable."""
PROCESS_KINDS: Final = (PROGRAM_KIND, EXECUTABLE_KIND)
"""The kinds whose peers are real processes. They have the same faults and events."""
PROGRAM_STARTED: Final = "ProgramStarted"
"""The event with the digests of an executable and of its files."""
PROGRAM_PRINTED: Final = "ProgramPrinted"
"""The event of one line on standard output or standard error."""
PROGRAM_FAILED: Final = "ProgramFailed"
"""The event of an error that no code of a program handles, of a deadlock, or of an exit with an error status."""
PROGRAM_ERROR_TOLERATED: Final = "ProgramErrorTolerated"
"""The same event for an error that fails nothing. Its `excuse` says why; without one, the setting `tolerate` names it."""
PROGRAM_WORKER: Final = "ProgramWorker"
"""The event of a long-lived thread or task that an error has ended. It has that error's `signature`, and a `WorkerState`."""
PROGRAM_WAITING: Final = "ProgramWaiting"
"""The event at the end of a run that says where the threads and tasks of a program wait. A slow shutdown adds `stopping_ns`."""
PROGRAM_STALLED: Final = "ProgramStalled"
"""The event of one stall of a thread or of an event loop."""
PROGRAM_DATA_LOST: Final = "ProgramDataLost"
"""The event at the boot after a power cut that has undone writes or names."""
PROGRAM_WRITE_REFUSED: Final = "ProgramWriteRefused"
"""The event of a change of a file that has failed as it does for an ordinary user of Linux. It has `path` and `error`."""
PROGRAM_FILES_UNSEEN: Final = "ProgramFilesUnseen"
"""The event of a program that has files in a block of faults, on a machine that cannot show their changes."""
FAULT_EFFECTS: Final = (PROGRAM_SOCKET_FAULT, PROGRAM_STALLED, PROGRAM_DATA_LOST, PROGRAM_CHILD_KILLED)
"""The events that say what a fault has hit."""
NO_RETURN: Final = "no return"
"""The signature of a test function that hangs."""
DIRECTORY_ADVICE: Final = (
    'commands start in an empty directory. If they need your project files, pass directory="." to `sim.system`'
)
_MAX_LOSSES: Final = 8


class Symptom(StrEnum):
    """The field `symptom` of a failure that an outage can cause. Other failures have none."""

    OUTAGE_ERROR = "outage error"
    """An error such as a lost connection or a timeout."""
    DISK_ERROR = "disk error"
    """An outage error that says that a disk is full, or fails."""
    LOST_CHILD = "lost child process"
    """An outage error that says that a child process was killed."""
    EXIT_STATUS = "exit status"


def symptom_field(symptom: Symptom | None) -> dict[str, str]:
    """Return the field for the event of a failure."""
    return {} if symptom is None else {"symptom": symptom.value}


class WorkerState(StrEnum):
    """The field `state` of the event `ProgramWorker`."""

    DIED = "died"
    REPLACED = "replaced"
    LOST = "lost"
    """Its process or the run ends, and nothing has replaced it."""


class Excuse(StrEnum):
    """Why an error fails nothing."""

    TOLERATED = "tolerated"
    OUTAGE = "explained by a fault"
    LOGGED = "caught and logged"
    RETRIED = "retried by the test"
    ALSO_SERIAL = "also raised when the requests run one after the other"
    CUT_OFF = "a trial has cut the test function off"
    AS_ON_LINUX = "write refused as on Linux"


def as_logged(kind_tag: str, event: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an event as a check receives it: that of a program has its floats and other tagged values again."""
    return untagged(event) if kind_tag in PROCESS_KINDS else event


def data_lost_event(losses: Sequence[tuple[str, str]]) -> dict[str, Any]:
    """Return the event for the paths that a power cut has changed, each with the effect on it. It names only the first few."""
    named = [f"{path!r} {effect}" for path, effect in losses[:_MAX_LOSSES]]
    return {"kind": PROGRAM_DATA_LOST, "losses": named, "more": len(losses) - len(named)}


def program_output(event: Mapping[str, Any]) -> str | None:  # noqa: C901, PLR0912  # one case for each kind
    """Return the text that a program printed or logged, or how it ended; None for other events."""
    match event:
        case {"kind": "ProgramPrinted", "text": str(text)}:
            return text
        case {"kind": "ProgramLogged", "level": level, "logger": logger, "text": text}:
            return f"{level} {logger}: {text}"
        case {"kind": "ProgramFailed", "error": error, "traceback": str(text)}:
            return text.rstrip() or str(error)
        case {"kind": "ProgramErrorTolerated", "signature": signature, "error": error}:
            return f"({event.get('excuse', Excuse.TOLERATED)}: {signature}) {error}"
        case {"kind": "ProgramWorker", "signature": signature, "state": state}:
            return f"(long-lived thread or task {state}: {signature})"
        case {"kind": "ProgramWaiting", "places": list(places)}:
            return "\n".join(f"(waits at the end) {location}" for location in places)
        case {"kind": "ProgramChildKilled", "process": process, "pid": pid}:
            return f"(its child process {process}, pid {pid}, is killed)"
        case {"kind": "ProgramSocketFault", "fault": fault, "target": target, "late_ns": int(late_ns)}:
            return f"({fault} hits {target}, whose data arrives {late_ns / 1e9:g} s later)"
        case {"kind": "ProgramSocketFault", "fault": fault, "target": target}:
            return f"({fault} hits {target})"
        case {"kind": "ProgramStalled", "thread": thread, "delay_ns": int(delay_ns), "code": code}:
            return f"({thread} stalls for {delay_ns / 1e6:.3f} ms {code})"
        case {"kind": "ProgramDataLost", "losses": list(losses), "more": more}:
            return f"(after the power cut, {'; '.join(map(str, losses))}{f'; and {more} more' if more else ''})"
        case {"kind": "ProgramWriteRefused", "path": path, "error": error}:
            return f"(cannot change {path}: {error})"
        case {"kind": "ProgramFilesUnseen"}:
            return "(its file changes are not sites: this machine lacks Linux seccomp notifications)"
        case {"kind": "ProgramStarted", "program": program, "sha256": str(digest)}:
            return f"(started {program}, SHA-256 {digest[:12]})"
        case {"kind": "ProgramEnded", "status": status}:
            return f"(ended with status {status})"
        case {"kind": "ProgramEnded", "signal": signal}:
            return f"(ended by signal {signal})"
    return None


def is_verdict(event: Mapping[str, Any]) -> bool:
    """Tell whether an event is pytest's report that an existing test has failed."""
    return event["kind"] == PROGRAM_FAILED and event.get("is_verdict") is True
