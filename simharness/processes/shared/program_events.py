"""The events that record what a real program printed and logged, and how it ended.

The `processes` package records these events, and checks and reports read them. This module defines
the event kinds, their text in reports (`program_output`), and the encoding of logged values.

The encoding is needed because a bundle (the saved output of a run) holds only JSON without floats
or integers beyond 64 bits. `tagged` wraps other values in a one-entry dictionary such as
`{"$float": "9.5"}`, and `untagged` restores them, so that a check sees what the program logged.
Memory addresses differ between runs, so logged text has `MASKED_ADDRESS` in their place.
"""

import json
import numbers
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final, NoReturn

from simharness.simulator.hosts.external import PROGRAM_FAILED, STALE_IMPORT

# --- encoding of logged values -----------------------------------------------------------------------------------------

OBJECT_TAG: Final = "$object"
MASKED_ADDRESS: Final = "0x..."
_MASK: Final = re.compile(rf"{re.escape(MASKED_ADDRESS)}(?!\w)")
_MICROSECOND: Final = timedelta(microseconds=1)


class OpaqueObject:
    """A logged object whose `repr` identifies it only by its address, such as `<Order object at 0x...>`.

    With the address masked, different objects would look equal. Comparing or hashing therefore raises.
    """

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(f"the program logged {self._text}, which a check cannot compare; log its fields instead")

    __eq__ = __hash__ = _refuse


class MaskedString(str):
    """A logged string that contains a masked memory address.

    Two such strings that look equal may have had different addresses, so that comparison raises.
    """

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        is_equal = super().__eq__(other)
        if isinstance(other, MaskedString) and other is not self and is_equal:
            raise TypeError(f"cannot compare {self!r}, because its memory address is masked; log an id instead")
        return is_equal

    def __ne__(self, other: object) -> bool:
        return not self == other


# Each row is (tag, type, encoder). The first match wins, and every `Integral` is also a `Real`.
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
    """Encode a value as `{tag: text}`, or return None if no tag applies to it."""
    if isinstance(value, Mapping):
        match [*value.items()]:
            case [(tag, str(text))] if tag in _DECODERS:
                # The program's own dictionary looks like a tagged value, so it must be escaped.
                return {"$json": json.dumps({tag: text})}
    for tag, value_type, encode in _ENCODERS:
        if isinstance(value, value_type):
            return {tag: encode(value)}
    return None


def untagged(value: Any) -> Any:
    """Return a copy of JSON data with all tagged values decoded.

    Malformed tagged values are left as they are.
    """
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


# --- host kinds and event kinds ----------------------------------------------------------------------------------------

PROGRAM_KIND: Final = "program"
"""The host kind that runs a Python program, and the name of the TOML table with its defaults."""
EXECUTABLE_KIND: Final = "executable"
"""The host kind that runs any Linux executable, and the name of the TOML table with its defaults."""
PROCESS_KINDS: Final = (PROGRAM_KIND, EXECUTABLE_KIND)
"""The host kinds whose peers are real processes. They share their faults and events."""

PROGRAM_STARTED: Final = "ProgramStarted"
"""An executable started. The event holds digests of the executable and its files."""
PROGRAM_PRINTED: Final = "ProgramPrinted"
"""The program wrote a line to standard output or standard error."""
IS_VIOLATION: Final = "is_violation"
"""The field that marks the `ProgramFailed` event of an assertion that the program makes with an Antithesis SDK."""
START_NOTES: Final = "start_notes"
"""The field of a `ProgramFailed` event with lines about the services whose start has failed."""
IS_EXIT: Final = "is_exit"
"""The field that marks a failure with which a process ends, or a panic of another language."""
IS_REFUSAL: Final = "is_refusal"
"""The field that marks a clean exit or a deliberate error. That is how correct code reacts to a corrupted file."""
PROGRAM_GOAL: Final = "ProgramGoal"
"""The program has a `goal` that some example should reach, such as a `sometimes`. `is_reached` says whether it just has."""
PROGRAM_REFUSAL_REPEATED: Final = "ProgramRefusalRepeated"
"""An executable has tried to use something that is not simulated for the 10th, 100th, ... time."""
PROGRAM_WORKER: Final = "ProgramWorker"
"""An error ended a long-lived thread or task. The event holds the error's `signature` and a `WorkerState`."""
PROGRAM_WAITING: Final = "ProgramWaiting"
"""Where the program's threads and tasks are blocked when the run ends. A slow shutdown adds `stopping_ns`."""
PROGRAM_CHILD_KILLED: Final = "ProgramChildKilled"
"""A fault killed one of the program's child processes."""
PROGRAM_DATA_LOST: Final = "ProgramDataLost"
"""A power cut undid writes or directory changes. This is recorded at the next boot."""
PROGRAM_WRITE_REFUSED: Final = "ProgramWriteRefused"
"""A file change failed, as it would for an unprivileged Linux user. The event holds `path` and `error`."""
PROGRAM_FILES_UNSEEN: Final = "ProgramFilesUnseen"
"""Faults cannot target the program's file changes, because the real machine cannot observe them."""

NO_RETURN: Final = "no return"
"""The signature of a test function that hangs."""
DIRECTORY_ADVICE: Final = (
    'commands start in an empty directory. If they need your project files, pass directory="." to `sim.system`'
)
_MAX_LISTED_LOSSES: Final = 8


class Symptom(StrEnum):
    """The field `symptom` of a failure that an outage can cause. Other failures have none."""

    OUTAGE_ERROR = "outage error"
    """An error such as a lost connection or a timeout."""
    DISK_ERROR = "disk error"
    """An outage error that says that a disk is full, or fails."""
    LOST_CHILD = "lost child process"
    """An outage error that says that a child process was killed."""
    EXIT_STATUS = "exit status"
    """An exit that the setting `outage_errors` declares."""


def symptom_field(symptom: Symptom | None) -> dict[str, str]:
    """Return the `symptom` entry to merge into a failure event, or an empty dictionary."""
    return {} if symptom is None else {"symptom": symptom.value}


class WorkerState(StrEnum):
    """The field `state` of the event `ProgramWorker`."""

    DIED = "died"
    REPLACED = "replaced"
    LOST = "lost"
    """The worker had not been replaced by the time its process or the run ended."""


class Excuse(StrEnum):
    """Why an error does not fail the test. Reports print these values."""

    TOLERATED = "tolerated"
    OUTAGE = "explained by a fault"
    CORRUPTION = "a fault has corrupted one of its files"
    REMOVAL = "an action has removed it from its cluster"
    INTENDED = "this program exits like that on purpose"
    LEFT_TO_PARENT = "a child process has exited for an outage error"
    LOGGED = "caught and logged"
    RETRIED = "retried by the test"
    UNKNOWN_OUTCOME = "a client of the workload raised it, so the outcome is unknown"
    ALSO_SERIAL = "also raised when the requests run one after the other"
    ACCEPTED = "an accepted finding"
    CUT_OFF = "a trial has cut the test function off"
    AS_ON_LINUX = "write refused as on Linux"
    SHUTDOWN_UNTESTED = "its shutdown is not tested; start it with `exec`, or pass the signal on and wait"


def data_lost_event(losses: Sequence[tuple[str, str]]) -> dict[str, Any]:
    """Build a `ProgramDataLost` event from (path, effect) pairs. It lists the first few and counts the rest."""
    named = [f"{path!r} {effect}" for path, effect in losses[:_MAX_LISTED_LOSSES]]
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
        case {"kind": "ProgramRefusalRepeated", "signature": signature, "times": times}:
            return f"({signature} has been refused {times} times)"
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
        case {"kind": "ProgramSyncDelayed", "delay_ns": int(delay_ns)}:
            return f"(a sync begins, and takes {delay_ns / 1e6:g} ms longer)"
        case {"kind": "ProgramDataLost", "losses": list(losses), "more": more}:
            remainder = f"; and {more} more" if more else ""
            return f"(after the power cut, {'; '.join(map(str, losses))}{remainder})"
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


def is_excusable(failure: Mapping[str, Any]) -> bool:
    """Tell whether anything may excuse a `ProgramFailed` event. Nothing excuses a violation, or a gap of the simulation."""
    return not (failure.get(IS_VIOLATION) or failure.get("is_not_simulated") or failure["signature"] == STALE_IMPORT)


def is_verdict(event: Mapping[str, Any]) -> bool:
    """Tell whether an event is pytest's report that an existing test has failed."""
    return event["kind"] == PROGRAM_FAILED and event.get("is_verdict") is True
