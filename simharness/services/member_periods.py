"""Turn the polls and the operator actions of a workload into bars for the timeline of the run page."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from simharness.processes.shared.service_events import ACTION_ENDED, ActionOutcome
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_story import Period
from simharness.services.shared.operator_faults import OperatorAction
from simharness.simulator.hosts.external import STATUS_EVENT
from simharness.simulator.scenario.checks import Event, Trace
from simharness.support.units import seconds

_ROLE_FIELDS: Final = ("is_leader", "follows", "term")
_MAX_GAP_FACTOR: Final = 3
"""A bar ends if the next answer takes this many times longer than usual."""


def status_periods(trace: Trace, faults: Sequence[FaultSpan]) -> dict[str, list[Period]]:
    """Return, for each member, the times in which its polls had the same role, leader and term. A gap means no answer."""
    polls_of: dict[tuple[str, str], list[Event]] = {}
    for poll in trace.of_kind(STATUS_EVENT):
        polls_of.setdefault((poll.event["member"], poll.event["status"].get("group", "")), []).append(poll)
    names_leaders = any("follows" in poll.event["status"] for polls in polls_of.values() for poll in polls)
    periods: dict[str, list[Period]] = {}
    for (member, group), polls in polls_of.items():
        for run in _runs_of(polls, faults):
            periods.setdefault(member, []).append(_period_of(run, group, names_leaders=names_leaders))
    return periods


def _runs_of(polls: Sequence[Event], faults: Sequence[FaultSpan]) -> list[list[Event]]:
    gaps_ns = [later.at_ns - earlier.at_ns for earlier, later in pairwise(polls)]
    usual_ns = median_ns = sorted(gaps_ns)[(len(gaps_ns) - 1) // 2] if gaps_ns else 0
    runs = [[polls[0]]]
    for (earlier, later), gap_ns in zip(pairwise(polls), gaps_ns, strict=True):
        is_on_time = gap_ns <= _MAX_GAP_FACTOR * usual_ns
        if is_on_time:
            usual_ns = max(median_ns, gap_ns)  # the rounds grow longer after the faults
        if is_on_time and _continues(earlier, later, faults):
            runs[-1].append(later)
        else:
            runs.append([later])
    return runs


def _continues(earlier: Event, later: Event, faults: Sequence[FaultSpan]) -> bool:
    """Tell whether two polls have the same role, and no fault of their member lies wholly between them."""
    if any(earlier.event["status"].get(name) != later.event["status"].get(name) for name in _ROLE_FIELDS):
        return False
    return not any(
        fault.peer == later.event["member"] and earlier.at_ns <= fault.start_ns < fault.end_ns <= later.at_ns
        for fault in faults
    )


def _period_of(polls: Sequence[Event], group: str, *, names_leaders: bool) -> Period:
    first: Mapping[str, Any] = polls[0].event["status"]
    last: Mapping[str, Any] = polls[-1].event["status"]
    if first.get("is_leader"):
        role = text = "leader"
    elif "follows" in first:
        role = "follower"
        text = f"follows {first['follows']}"
    elif "is_leader" in first and not names_leaders:
        role = text = "follower"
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
