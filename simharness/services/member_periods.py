"""Turn the polls and the operator actions of a workload into bars for the timeline of the run page."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from simharness.processes.shared.service_events import ACTION_ENDED, ActionOutcome
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_story import Period
from simharness.services.shared.operator_faults import OperatorAction
from simharness.simulator.hosts.external import STATUS_EVENT
from simharness.simulator.scenario.checks import Event, Trace
from simharness.support.units import seconds

_ROLE_FIELDS: Final = ("is_leader", "follows", "term")
_MAX_MISSED_POLLS: Final = 2
"""A bar ends if another member answers more polls than this in a row."""


def status_periods(trace: Trace, faults: Sequence[FaultSpan]) -> dict[str, list[Period]]:
    """Return, for each member, the times in which its polls had the same role, leader and term. A gap means no answer."""
    runs: dict[tuple[str, str], list[list[Event]]] = {}
    missed: dict[tuple[str, str], dict[tuple[str, str], int]] = {}  # the answers of the others since each one's last
    for poll in trace.of_kind(STATUS_EVENT):
        key = (poll.event["member"], poll.event["status"].get("group", ""))
        earlier = runs.setdefault(key, [])
        has_answered = max(missed.get(key, {}).values(), default=0) <= _MAX_MISSED_POLLS
        if earlier and has_answered and _continues(earlier[-1][-1], poll, faults):
            earlier[-1].append(poll)
        else:
            earlier.append([poll])
        for counts in missed.values():
            counts[key] = counts.get(key, 0) + 1
        missed[key] = {}
    periods: dict[str, list[Period]] = {}
    for (member, group), of_group in runs.items():
        periods.setdefault(member, []).extend(_period_of(polls, group) for polls in of_group)
    return periods


def _continues(earlier: Event, later: Event, faults: Sequence[FaultSpan]) -> bool:
    """Tell whether two polls have the same role, and no fault of their member lies wholly between them."""
    if any(earlier.event["status"].get(name) != later.event["status"].get(name) for name in _ROLE_FIELDS):
        return False
    return not any(
        fault.peer == later.event["member"] and earlier.at_ns <= fault.start_ns < fault.end_ns <= later.at_ns
        for fault in faults
    )


def _period_of(polls: Sequence[Event], group: str) -> Period:
    first: Mapping[str, Any] = polls[0].event["status"]
    last: Mapping[str, Any] = polls[-1].event["status"]
    if first.get("is_leader"):
        role = text = "leader"
    elif "follows" in first:
        role = "follower"
        text = f"follows {first['follows']}"
    else:
        role = text = "no leader" if "is_leader" in first else "status"
    words = [text + (f" in {group}" if group else "")]
    for name in [name for name in ("term", "index", "revision") if name in first]:
        change = f" to {last.get(name)}" if last.get(name) != first[name] else ""
        words.append(f"{name} {first[name]}{change}")
    label = ", ".join(words)
    start_ns = polls[0].at_ns
    end_ns = polls[-1].at_ns
    description = f"{polls[0].event['member']}: {label}; polled from {seconds(start_ns)} to {seconds(end_ns)}"
    return Period(role, start_ns, end_ns, description, label, row=f"status of {group}")


def action_endings(trace: Trace) -> dict[tuple[str, str, int], Event]:
    """Return the end of each action, by its name, its peer and its time."""
    return {(end.event["name"], end.event["peer"], end.event["due_ns"]): end for end in trace.of_kind(ACTION_ENDED)}


def action_periods(trace: Trace, faults: Sequence[FaultSpan], end_ns: int) -> Iterator[tuple[str, Period]]:
    """Yield each action with its member. It lasts until its method has returned."""
    endings = action_endings(trace)
    for action in [fault.mutation for fault in faults]:
        if isinstance(action, OperatorAction):
            ending = endings.get((action.name, action.peer, action.at_ns))
            outcome = "unfinished" if ending is None else ending.event["outcome"]
            label = action.name if outcome == ActionOutcome.DONE else f"{action.name}: {outcome}"
            until_ns = end_ns if ending is None else ending.at_ns
            error = f" ({ending.event['error']})" if ending and ending.event["error"] else ""
            description = f"action {label}{error}, {seconds(action.at_ns)} to {seconds(until_ns)}"
            yield action.peer, Period("action", action.at_ns, until_ns, description, label)
