"""Summarise what the programs of a run did, for failure reports.

A program is a peer that runs real code in its own process. It records events such as
`ProgramFailed` and `ProgramStalled` (an injected delay); `program_events.py` defines them.
`program_report` turns these events into report lines, with one helper per section. The other
public functions count events, so that all reports count the same events.

A *service test* runs its test function in the peer `TEST_PEER`, and each service in another peer.
Events are JSON objects, and the mere presence of some fields carries meaning. In `ProgramFailed`:

- `signature` names the error without its varying details, so repeats are reported once;
- `tolerate` is the value with which the user could declare the error as expected;
- `not_excused` says why no injected fault explains the error;
- `is_explained`, which `unexplained_errors.py` adds for a report, marks an error that a fault probably caused;
- `is_exit` marks the end of a process, and `crash` is then the title of its panic or stack trace;
- `ended_test` marks an error that ended the test function.

A `ProgramWaiting` event lists the `places` at which a program is blocked. It has `stopping_ns` if
the program has received a stop signal but has not exited.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final

from simharness.processes.faults.delays import PROGRAM_STALLED
from simharness.processes.shared.exits import DECLARATION
from simharness.processes.shared.program_events import (
    DIRECTORY_ADVICE,
    IS_EXIT,
    NO_RETURN,
    PROGRAM_STARTED,
    PROGRAM_WAITING,
    PROGRAM_WRITE_REFUSED,
    START_NOTES,
    Excuse,
    is_verdict,
    program_output,
)
from simharness.processes.shared.recent_activity import RecentActivity
from simharness.processes.shared.service_events import (
    INCONSISTENCY,
    SERVICE_READY,
    STATE_COMPARED,
    TEST_BEGAN,
    TEST_PEER,
)
from simharness.simulator.hosts.external import IS_WORKLOAD_VERDICT, PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, ProcessExit
from simharness.support.units import NS_PER_MS, NS_PER_S

PeerEvent = tuple[str | None, Mapping[str, Any]]
"""The id of the peer that recorded an event (None if no peer did), and the event."""

_MISSING_FILE: Final = re.compile(r"No such file or directory: '[^/]|unable to open database file")
_CRASHES: Final = (ProcessExit.kind, PeerKill.kind)
_RUNPY_FRAME: Final = re.compile(r'  File "<frozen runpy>", line .*\n(    .*\n)*')
_MAX_POWER_CUTS: Final = 3
_MAX_STALLS: Final = 8
_MAX_CRASHES: Final = 8
_MAX_REFUSED_WRITES: Final = 5
_MAX_FAILURES: Final = 3
_MAX_SUSPECTS: Final = 3
_MAX_SHORT_STALLS: Final = 2
"""List up to this many short stalls individually. A shrunk race has one or two, which show its cause."""
_MAX_WAITING_GROUPS: Final = 5
IS_EXPLAINED: Final = "is_explained"
IGNORED_KINDS: Final = (PROGRAM_ERROR_TOLERATED, PROGRAM_WRITE_REFUSED)
"""The kinds of events that `ignored_errors` counts."""


def is_cut_off(event: Mapping[str, Any]) -> bool:
    """Return whether an event is the error that a consistency check raises to stop the test function."""
    return event["kind"] == PROGRAM_ERROR_TOLERATED and event.get("excuse") == Excuse.CUT_OFF


def ignored_errors(events: Iterable[PeerEvent]) -> Counter[str]:
    """Count the tolerated errors and refused writes, keyed by a description that says why each was ignored."""
    counts = Counter[str]()
    for peer, event in events:
        is_accepted = event.get("excuse") == Excuse.ACCEPTED  # the summary of a check counts these itself
        if event["kind"] == PROGRAM_ERROR_TOLERATED and not (is_cut_off(event) or is_accepted):
            counts[f"{event.get('signature')} of {peer} ({event.get('excuse', Excuse.TOLERATED)})"] += 1
        elif event["kind"] == PROGRAM_WRITE_REFUSED:
            counts[f"{event.get('error')} for {event.get('path')} ({Excuse.AS_ON_LINUX})"] += 1
    return counts


def failure_title(event: Mapping[str, Any]) -> str:
    """Return the first line of the error in a `ProgramFailed` event, or "" for any other event."""
    if event.get("kind") != PROGRAM_FAILED:
        return ""
    line, _, rest = str(event.get("error")).partition("\n")
    if line.endswith(":"):  # the message continues on the next line, as in gRPC errors
        line = " ".join([line, *rest.strip().splitlines()[:1]])
    return line.removeprefix("AssertionError: ") if line.startswith("AssertionError: assert ") else line


def is_from_test_function(event: Mapping[str, Any]) -> bool:
    """Tell whether an event is an error that has ended the function of a service test."""
    is_raised = event["kind"] == PROGRAM_FAILED and "ended_test" in event
    return is_raised or is_verdict(event)


def short_stalls(events: Iterable[Mapping[str, Any]]) -> str:
    """Return one line that sums up the stalls of microseconds; an empty string if there are few enough to list."""
    delays = [event["delay_ns"] for event in events if is_short_stall(event)]
    text = f"{len(delays)} stalls of less than 1 ms, {sum(delays) / NS_PER_MS:.3f} ms in total"
    return text if len(delays) > _MAX_SHORT_STALLS else ""


def is_short_stall(event: Mapping[str, Any]) -> bool:
    """Tell whether an event is a stall of less than a millisecond."""
    return event.get("kind") == PROGRAM_STALLED and event.get("delay_ns") in range(NS_PER_MS)


def program_report(
    events: Iterable[PeerEvent],
    *,
    is_brief: bool = True,
    with_fault_effects: bool = True,
    is_hang: bool = False,
) -> list[str]:
    """Return the lines that explain a failed run of programs: failures, arguments, lost data, stalls, and where each waits.

    Args:
        events: The events of the run, each with its peer.
        is_brief: Say where threads wait only for a hang. If a test function has failed, end after its arguments, because its
            report lists the faults.
        with_fault_effects: List lost data, stalls and the crashes beside them. False if the report has its own list of faults.
        is_hang: Whether an assertion has failed because something never happened.
    """
    events = list(events)
    failures = _first_failure_by_signature(events)
    # A test under `--simulate` has no `sim.system`, so advice on its settings would not help.
    has_settings = not any(event["kind"] == TEST_BEGAN and "is_existing" in event for _, event in events)
    # The error of a consistency trial is better accepted, because `tolerate` would hide it for all requests.
    is_trial = any(event["kind"] == STATE_COMPARED or INCONSISTENCY in event for _, event in events)

    lines = []
    first_errors = [error for _, error in failures.values()][:1]
    if not any(IS_WORKLOAD_VERDICT in error for error in first_errors):  # its proof replaces its traceback
        lines += _failure_lines(failures, events, with_advice=has_settings and not is_trial)
    lines += _shutdown_lines(events)
    if has_settings:
        lines += _directory_advice(events)
    lines += _argument_lines(events)
    lines += _refused_writes(events)
    lines += start_report(events, is_hang=is_hang)
    if is_brief and any(is_from_test_function(event) for _, event in failures.values()):
        return lines

    if with_fault_effects:
        power_cuts = [_effect_line(peer, event) for peer, event in _before_first_failure(events, "ProgramDataLost")]
        lines += _last_lines("losses of unsynced data", power_cuts, _MAX_POWER_CUTS)
        lines += _stall_lines(_before_first_failure(events, PROGRAM_STALLED), events)
    if is_hang or NO_RETURN in failures or not is_brief:
        lines += _waiting_lines(events)
    return lines


def start_report(events: Sequence[PeerEvent], *, is_hang: bool) -> list[str]:
    """Return the last output and the suspected refusal of the executables whose start has failed or hung.

    The start lasts until the first fault, or until the test function begins. A later failure more
    likely comes from those, and gets no lines.
    """
    for index, (peer, event) in enumerate(events):
        if event["kind"] in {"Mutation", TEST_BEGAN}:
            return []
        if _is_failure(event):
            if event.get("is_not_simulated"):  # the failure names the refused call itself
                return []
            start = events[:index]
            executables = _executables(start)
            suspects = (
                _not_ready(executables, start) if peer == TEST_PEER else [name for name in executables if name == peer]
            )
            activity = _activity_lines(suspects, start, shown_error=program_output(event) or "")
            return [*event.get(START_NOTES, ()), *activity]
    return _activity_lines(_executables(events), events) if is_hang else []


def _executables(events: Sequence[PeerEvent]) -> list[str]:
    """Return the peers that have started an executable, except the test peer."""
    peers = [str(peer) for peer, event in events if event["kind"] == PROGRAM_STARTED and peer != TEST_PEER]
    return list(dict.fromkeys(peers))


def _not_ready(services: list[str], events: Sequence[PeerEvent]) -> list[str]:
    """Return the services that are not ready. If all are ready, `prepare` has failed, and any of them may be the cause."""
    ready = [event["service"] for _, event in events if event["kind"] == SERVICE_READY]
    return [service for service in services if service not in ready] or services


def _activity_lines(peers: Sequence[str], events: Sequence[PeerEvent], shown_error: str = "") -> list[str]:
    lines = []
    for peer in peers[:_MAX_SUSPECTS]:
        activity = RecentActivity(peer)
        activity.add(event for source, event in events if source == peer)
        lines += activity.describe(shown_error)
    return lines


def _is_failure(event: Mapping[str, Any]) -> bool:
    return event["kind"] == PROGRAM_FAILED and isinstance(event.get("signature"), str)


def _first_failure_by_signature(events: Sequence[PeerEvent]) -> dict[str, PeerEvent]:
    """Return one error for each signature. Explained errors come last."""
    failures: dict[str, PeerEvent] = {}
    for peer, event in sorted(events, key=lambda item: IS_EXPLAINED in item[1]):
        if _is_failure(event):
            failures.setdefault(event["signature"], (peer, event))
    return failures


def _before_first_failure(events: Sequence[PeerEvent], kind: str) -> list[PeerEvent]:
    """Return the events of one kind that came early enough to have caused the first failure."""
    matching = []
    for peer, event in events:
        if _is_failure(event) and IS_EXPLAINED not in event:
            break
        if event["kind"] == kind:
            matching.append((peer, event))
    return matching


def _failure_lines(failures: Mapping[str, PeerEvent], events: Sequence[PeerEvent], *, with_advice: bool) -> list[str]:
    """Return the tracebacks of the first failures, and only the signatures of the rest."""
    is_service_test = any(peer == TEST_PEER for peer, _ in events)
    lines = []
    for peer, event in list(failures.values())[:_MAX_FAILURES]:
        traceback = _error_lines(event, peer, is_service_test=is_service_test, with_advice=with_advice)
        lines.append(f"{peer} failed{_restarts_before(peer, event, events)}:")
        lines += [f"  {line}" for line in traceback]
    other_signatures = list(failures)[_MAX_FAILURES:]
    if other_signatures:
        lines.append(f"other failures: {', '.join(other_signatures)}")
    return lines


def _restarts_before(peer: str | None, failure: Mapping[str, Any], events: Sequence[PeerEvent]) -> str:
    """For an exit, return how often the peer had been restarted, which shows a crash loop."""
    if IS_EXIT not in failure or peer == TEST_PEER:
        return ""
    count = 0
    for _, event in takewhile(lambda item: item[1] is not failure, events):
        match event:
            case {"kind": "Mutation", "mutation": {"kind": PeerResurrect.kind, "peer": restarted}} if restarted == peer:
                count += 1
    if count == 0 and not DECLARATION.fullmatch(failure["signature"]):
        return ""
    return f" after {count} {'restart' if count == 1 else 'restarts'}"


def _argument_lines(events: Sequence[PeerEvent]) -> list[str]:
    """Return the arguments of the test function, and the function that prepared the services."""
    for _, event in reversed(events):
        if event["kind"] != TEST_BEGAN or not isinstance(event.get("arguments"), dict):
            continue
        lines = [f"  {name}={value}" for name, value in event["arguments"].items()]
        if lines:
            lines.insert(0, "arguments:")
        # The history in the report begins with the test function, so it omits the preparation.
        if "prepared_by" in event:
            lines.append(f"prepared by: {event['prepared_by']}")
        return lines
    return []


def _shutdown_lines(events: Sequence[PeerEvent]) -> list[str]:
    """Say where unfinished shutdowns wait. The failure itself is often only a client's timeout."""
    lines = []
    for peer, event in events:
        match event:
            case {"kind": "ProgramWaiting", "places": list(places), "stopping_ns": int(stopping_ns)}:
                lines.append(f"{peer} has not exited {stopping_ns // NS_PER_S} s after its stop signal, and waits in:")
                lines += [f"  {place}" for place in places]
    advice = "(if your deployment kills it, pass `stop_grace_seconds=10` and allow `sim.fault.ProcessExit`)"
    return [*lines, advice] if lines else []


def _directory_advice(events: Sequence[PeerEvent]) -> list[str]:
    """Suggest the `directory` setting if a relative path was not found, or a service exited during start-up."""
    if all(peer != TEST_PEER for peer, _ in events) or any("has_directory" in event for _, event in events):
        return []
    has_begun = False
    for _, event in events:
        has_begun |= event["kind"] == TEST_BEGAN
        if event["kind"] == PROGRAM_FAILED:
            exits_early = not has_begun and str(event.get("tolerate")).startswith("exit status")
            if exits_early or _MISSING_FILE.search(str(event.get("error"))):
                return [f"({DIRECTORY_ADVICE})"]
    return []


def _effect_line(peer: str | None, event: Mapping[str, Any]) -> str:
    """Describe a stall or a loss of data, without the parentheses that `program_output` adds."""
    description = program_output(event) or ""
    return f"  {peer}: {description[1:-1]}"


def _waiting_lines(events: Sequence[PeerEvent]) -> list[str]:
    """Say where the programs are blocked at the end, grouping peers that wait in the same places."""
    peers_by_places: dict[tuple[str, ...], list[str]] = {}
    for peer, event in events:
        match event:
            case {"kind": "ProgramWaiting", "places": list(places)} if "stopping_ns" not in event:
                peers_by_places.setdefault(tuple(map(str, places)), []).append(str(peer))
    lines = []
    for shared_places, peers in list(peers_by_places.items())[:_MAX_WAITING_GROUPS]:
        lines.append(f"waiting in {', '.join(peers)} at the end:")
        lines += [f"  {place}" for place in shared_places]
    if len(peers_by_places) > _MAX_WAITING_GROUPS:
        lines.append(f"and others: see the {PROGRAM_WAITING} events")
    return lines


def _stall_lines(stalls: Sequence[PeerEvent], events: Iterable[PeerEvent]) -> list[str]:
    """List the stalls, preceded by any crashes so that the stalls do not look like the only cause."""
    if not stalls:
        return []
    crashes = []
    for _, event in events:
        match event:
            case {"kind": "Mutation", "mutation": {"kind": kind, "peer": peer, "at_ns": int(at_ns)}} if (
                kind in _CRASHES
            ):
                crashes.append(f"  {peer}: {kind} at {at_ns // NS_PER_MS / 1e3:.3f} s")
    total = short_stalls(event for _, event in stalls)
    lines = [_effect_line(peer, event) for peer, event in stalls if not (total and is_short_stall(event))]
    if total:
        lines.append(f"  {total}")
    return _last_lines("crashes", crashes, _MAX_CRASHES) + _last_lines("stalls", lines, _MAX_STALLS)


def _refused_writes(events: Iterable[PeerEvent]) -> list[str]:
    """Return the lines about refused writes. A service may have hidden such an error, and failed much later because of it."""
    refused = {
        f"  {peer}: {event.get('error')} for {event.get('path')}": None
        for peer, event in events
        if event["kind"] == PROGRAM_WRITE_REFUSED
    }
    return _last_lines("writes refused as on Linux (see `files` and `writable`)", [*refused], _MAX_REFUSED_WRITES)


def _error_lines(event: Mapping[str, Any], peer: str | None, *, is_service_test: bool, with_advice: bool) -> list[str]:
    """Return the traceback of a failure, without the frames that start the program."""
    if INCONSISTENCY in event:  # no line of the test has raised it
        return [failure_title(event)]
    lines = _RUNPY_FRAME.sub("", program_output(event) or "").split("\n")
    if "not_excused" in event:
        lines.append(f"(no fault explains this: {event['not_excused']})")
    if IS_EXPLAINED in event:
        lines.append("(a fault probably caused this error, so it is listed after the others)")
    if "advice" in event:
        lines.append(f"({event['advice']})")
    if with_advice and event.get("signature") == NO_RETURN:
        lines.append("(if the test only needs more virtual time, raise `timeout_seconds` of `sim.system`)")
    if with_advice and "tolerate" in event and not is_from_test_function(event):
        value = json.dumps([event["tolerate"]], ensure_ascii=False)
        if peer == TEST_PEER:
            advice = f'pass test={{"tolerate": {value}}} to `sim.system`'
        elif is_service_test:
            advice = f"pass tolerate={value} to this service"
        else:
            advice = f"set tolerate = {value} for the program"
        lines.append(f"(if this is expected, {advice})")
    return lines


def _last_lines(what: str, lines: list[str], limit: int) -> list[str]:
    """Return a section with a title and the last `limit` lines, or nothing if there are no lines."""
    title = f"{what}:" if len(lines) <= limit else f"the last {limit} of {len(lines)} {what}:"
    return [title, *lines[-limit:]] if lines else []
