"""Say why a system has not recovered in time: a member is down, answers with errors, is slow, or is silent.

No text here advises a higher limit, because this run cannot know whether that would help. The failure's event lists
higher `limits`, and the report then repeats the run with them; see `services/examination.py`.
"""

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple, NoReturn

from simharness.services.guest.peer_channel import call
from simharness.services.guest.readiness import ServiceNotReadyError, fetch_condition
from simharness.services.guest.workloads.recording_client import CallError
from simharness.services.guest.workloads.settings import WorkloadSettings
from simharness.services.guest.workloads.verdicts import fail
from simharness.services.shared.world_requests import Condition, GetFaultPeriods
from simharness.support.safe_repr import counted
from simharness.support.units import NS_PER_S

_MAX_ERRORS: Final = 10
_MIN_SLOW_NS: Final = NS_PER_S // 2
_LATENCY_NS: Final = NS_PER_S // 20
"""How long a reply may travel."""
_PARTS: Final = 4
"""A slow read gets replies in each of this many parts of its time."""


class Cause(IntEnum):
    """Why a member gives no result. A report leads with the lowest value."""

    DOWN = 0
    ERROR = 1
    SILENT = 2
    SLOW = 3


class Symptom(NamedTuple):
    """The cause at one member, and a sentence about it."""

    cause: Cause
    member: str
    text: str


def symptom_of_reads(member: str, errors: Sequence[CallError]) -> Symptom:
    """Explain the errors of a member's final reads, which are in the order of their calls. The last one decides."""
    last = errors[-1]
    condition = fetch_condition(member, (time.monotonic_ns() - errors[0].start_ns) / NS_PER_S)
    no_answer = f"{member} does not answer the final reads"
    if condition.outage:
        return Symptom(Cause.DOWN, member, f"{no_answer}, because it {condition.outage}")
    longest = max(errors, key=lambda error: (error.is_timeout, error.end_ns - error.start_ns))
    if last.is_timeout and _is_answered_throughout(longest, condition):
        length = f"{(longest.end_ns - longest.start_ns) / NS_PER_S:.0f} s"
        text = f"a final read seems slow: {member} was still sending data when it timed out after {length} (`timeout_seconds`)"
        return Symptom(Cause.SLOW, member, text)
    # An error that is named like a timeout may be the server's own, and then directly follows its reply.
    since_ns = last.end_ns - (last.end_ns - last.start_ns) // _PARTS - _LATENCY_NS if last.is_timeout else last.start_ns
    if not last.is_abandoned and any(since_ns <= at_ns <= last.end_ns for at_ns in condition.replies_ns):
        return Symptom(Cause.ERROR, member, f"{member} answers the final reads with an error ({last.text})")
    sockets = "" if last.is_timeout else f" and {condition.listening}"
    return Symptom(Cause.SILENT, member, f"{no_answer} ({last.text}), although it runs{sockets}")


def _is_answered_throughout(error: CallError, condition: Condition) -> bool:
    length_ns = error.end_ns - error.start_ns
    if length_ns < _MIN_SLOW_NS:
        return False
    parts = {(at_ns - error.start_ns) * _PARTS // length_ns for at_ns in condition.replies_ns}
    return parts.issuperset(range(_PARTS))


def error_lines(what: str, errors: Mapping[str, Sequence[CallError]]) -> list[str]:
    """List each distinct error of some calls, with how often each member has given it."""
    counts: dict[str, Counter[str]] = {}
    for member, of_member in errors.items():
        for error in of_member:
            counts.setdefault(error.text, Counter())[member] += 1
    lines = [
        f"  {text} ({', '.join(f'{count} at {member}' for member, count in members.items())})"
        for text, members in counts.items()
    ]
    if len(lines) > _MAX_ERRORS:
        lines[_MAX_ERRORS // 2 : -_MAX_ERRORS // 2] = [f"  ({counted(len(lines) - _MAX_ERRORS, 'other error')})"]
    return [f"errors of {what}:", *lines] if lines else []


def after_faults(settings: WorkloadSettings, preposition: str = "") -> str:
    """Return when the limit has passed, as in `30 s after the faults` or `within 30 s after the faults`."""
    seconds = f"{settings.recovery_seconds} s"
    if settings.has_own_faults or call(GetFaultPeriods(time.monotonic_ns())):
        return f"{preposition} {seconds} after the faults".lstrip()
    return f"{preposition or 'after'} {seconds} in a run without faults"


def fail_to_recover(
    note: str,
    settings: WorkloadSettings,
    error_class: type[Exception] = ServiceNotReadyError,
    *,
    details: Sequence[str] = (),
    may_be_slow: bool = False,
    **cited: Any,
) -> NoReturn:
    """Fail because `recovery_seconds` has run out. Any peer that is down joins the note, since it is the likely cause.

    With `may_be_slow`, the cause may be `timeout_seconds` too. `cited` are as for `fail`.
    """
    conditions = {peer: fetch_condition(peer, settings.recovery_seconds) for peer in settings.peers}
    down = {peer: condition for peer, condition in conditions.items() if condition.outage}
    sentences = [note.rstrip(".")]
    sentences += [f"{peer} {each.outage}" for peer, each in down.items() if each.outage not in note or peer not in note]
    output = [
        [f"last output of {peer}:", *[f"  {line}" for line in each.last_output]]
        for peer, each in down.items()
        if each.last_output
    ]
    details = [*details, *next(iter(output), ())]
    names = ["timeout_seconds", "recovery_seconds"] if may_be_slow else ["recovery_seconds"]
    limits = [f"{name}={settings.raised(name):g}" for name in names]
    fail(". ".join(sentences), error_class, details=details, limits=limits, **cited)
