"""Work out what happened to the members of a cluster before a failure: faults, changes of leader and log lines.

A service test has a *cluster* if replicas of one service talk to each other, a workload runs, or a leader is named.
Its *members* here are the peers of all services, not only those that clients connect to.
The leader is known only from `LeaderNamed` events. The report does not guess it.
The polls and the operator actions of a workload become bars (`Period`) on the timeline of the run page.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import Any, Final, NamedTuple

from simharness.processes.report.process_story import ProcessStory
from simharness.processes.shared.service_events import (
    ACTION_ENDED,
    FAULTS_BEGAN,
    LEADER_NAMED,
    TEST_BEGAN,
    TEST_PEER,
    ActionOutcome,
)
from simharness.report.story.failure_history import HistoryRow, Section
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.run_story import Period, Story, distance_from
from simharness.report.story.states import SampledStates
from simharness.services.server_logs import rank_log_lines
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.service_table import table_of
from simharness.simulator.checks.histories.operations import EVENT
from simharness.simulator.hosts.external import STATUS_EVENT, WORKLOAD_FAILED
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import seconds

_ROLE_FIELDS: Final = ("is_leader", "follows", "term")
_MAX_GAP_FACTOR: Final = 3
"""A bar ends if the next answer takes this many times longer than usual."""

_MAX_LOG_LINES: Final = 30
_LEADERS: Final = "leaders, when the test noticed them"
_LOGS: Final = "log lines that may matter (a guess; `simharness run FILE --output` prints all)"


class Leadership(NamedTuple):
    """A time in which the test took one member for the leader."""

    member: str
    start_ns: int
    end_ns: int
    group: str


class ClusterStory(ProcessStory):
    """The story of a service test. Without a cluster, it is the story of any run with processes."""

    @cached_property
    def _service_of(self) -> Mapping[str, str]:
        return table_of(self.run.trace.scenario).service_by_peer()

    @cached_property
    def members(self) -> list[str]:
        """The members of the run's cluster. Empty if it has no cluster."""
        service_of = self._service_of
        has_history_or_leader = any(
            event.host == TEST_PEER and event.kind in (EVENT, LEADER_NAMED) for event in self.run.trace.events
        )
        replicas_talk = any(
            message.source != message.target and service_of.get(message.source, "") == service_of.get(message.target)
            for message in self.run.messages
        )
        return list(service_of) if has_history_or_leader or replicas_talk else []

    @cached_property
    def _leaders(self) -> list[Leadership]:
        return _leaderships(self.run) if len(self.members) > 1 else []  # a single server leads nothing

    def describe_peer(self, peer: str, at_ns: int) -> str:
        """Say whether a member is the leader or a follower."""
        leaders = self._leaders
        current = {each.group: each.member for each in leaders if each.start_ns <= at_ns <= each.end_ns}
        if not current:
            return peer
        if peer in current.values():
            return f"{peer} (leader)"
        # A peer of another service, such as a sentinel or a proxy, is not a follower.
        can_lead = any(self._service_of.get(peer) == self._service_of.get(each.member) for each in leaders)
        return f"{peer} (follower)" if can_lead else peer

    def roles(self) -> Mapping[str, Sequence[Period]]:
        """Return the members, each with its statuses, its actions, and otherwise the times in which it was the leader."""
        trace = self.run.trace
        roles: dict[str, list[Period]] = {member: [] for member in self.members}
        roles |= status_periods(trace, self.charted_faults())
        has_leaders = any(period.role == "leader" for periods in roles.values() for period in periods)
        for member, start_ns, end_ns, group in () if has_leaders else self._leaders:
            description = (
                f"{member}: last seen as the leader{_of_group(group)} from {seconds(start_ns)} to {seconds(end_ns)}"
            )
            roles.setdefault(member, []).append(Period("leader", start_ns, end_ns, description))
        for member, period in action_periods(trace, self.timeline.faults, self.run.end_ns):
            roles.setdefault(member, []).append(period)
        return roles

    def opening_span(self) -> tuple[int, int] | None:
        """If the system has not recovered, show all since the first fault. Its proof is only the last attempt."""
        if any("limits" in violation.event for violation in self.run.trace.of_kind(WORKLOAD_FAILED)):
            return min((fault.start_ns for fault in self.timeline.faults), default=0), self.run.end_ns
        return super().opening_span()

    def charted_faults(self) -> Sequence[FaultSpan]:
        """Leave out the actions."""
        return [fault for fault in self.timeline.faults if not isinstance(fault.mutation, OperatorAction)]

    def listed_faults(self, end_ns: int) -> list[FaultSpan]:
        """Add to each action that was not done why it was not."""
        endings = {key: ending.event for key, ending in action_endings(self.run.trace).items()}
        faults = []
        for fault in super().listed_faults(end_ns):
            action = fault.mutation
            ending = (
                endings.get((action.name, action.peer, action.at_ns)) if isinstance(action, OperatorAction) else None
            )
            if ending is None or ending["outcome"] == ActionOutcome.DONE:
                faults.append(fault)
            else:
                label = f"{fault.label} -> {ending['outcome']} ({ending['error']})"
                is_refused = ending["outcome"] == ActionOutcome.REFUSED
                faults.append(fault._replace(label=label, end_ns=fault.start_ns if is_refused else fault.end_ns))
        return faults

    def sections(self, samples: SampledStates, failure: FailedCheck) -> list[Section]:
        """For a cluster, return the faults, the leaders and the log lines up to the failure."""
        if not self.members:
            return super().sections(samples, failure)
        proof_ns = failure.decisive_times_ns(self.run.end_ns)
        sections = [self.fault_section(samples, failure)]
        if leader_rows := self._leader_rows(proof_ns):
            sections.append(Section(_LEADERS, leader_rows))
        if log_rows := self._log_rows(proof_ns):
            sections.append(Section(_LOGS, sorted(log_rows), is_sample=True))
        return sections

    def _leader_rows(self, proof_ns: Sequence[int]) -> list[HistoryRow]:
        """Return a row for each leader. The rows nearest to the proof rank first."""
        leaders = self._leaders
        # Without statuses we know no groups, and the earlier leader may still lead its own shard.
        has_roles = any("is_leader" in poll.event["status"] for poll in self.run.trace.of_kind(STATUS_EVENT))
        is_named_by_test = not any(block.event.get("members") for block in self.run.trace.of_kind(FAULTS_BEGAN))
        verb = "replaces" if has_roles or is_named_by_test else "claims the lead after"
        rows = []
        for index, leader in enumerate(leaders):
            text = f"is the leader{_of_group(leader.group)}"
            earlier = [other.member for other in leaders[:index] if other.group == leader.group]
            if earlier and earlier[-1] != leader.member:
                text = f"{verb} {earlier[-1]}" + (f" in group {leader.group}" if leader.group else "")
            successors = [other for other in leaders if (other.group, other.start_ns) == (leader.group, leader.end_ns)]
            if leader.end_ns < self.run.end_ns and not successors:
                text += f", and has stepped down by {seconds(leader.end_ns)}"
            rank = distance_from(proof_ns, leader.start_ns, leader.end_ns)
            rows.append(HistoryRow(leader.start_ns, index, leader.member, text, rank=rank))
        # The test notices a leader late, so the first change after the proof may have happened during it.
        known_count = sum(leader.start_ns <= proof_ns[-1] for leader in leaders)
        return rows[: known_count + 1]

    def _log_rows(self, proof_ns: Sequence[int]) -> list[HistoryRow]:
        """Return lines from the first instant that matters until the end of the proof."""
        trace = self.run.trace
        end_ns = proof_ns[-1]
        instants_ns = [*proof_ns, *(leader.start_ns for leader in self._leaders[1:])]
        for fault in self.listed_faults(end_ns):
            if fault.start_ns <= end_ns:
                instants_ns += [fault.start_ns, fault.end_ns]
        instants_ns.sort()
        start_ns = instants_ns[0]
        if start_ns == end_ns or not self.timeline.faults:  # without a fault, begin with the test
            start_ns = next((event.at_ns for event in trace.of_kind(TEST_BEGAN)), 0)
        events = [event for event in trace.events if event.host in self.members and start_ns <= event.at_ns <= end_ns]
        lines = rank_log_lines(events, instants_ns)[:_MAX_LOG_LINES]
        return [
            HistoryRow(line.event.at_ns, line.event.number, str(line.event.host), line.text, rank=rank)
            for rank, line in enumerate(lines)
        ]


def _leaderships(run: RunReport) -> list[Leadership]:
    """Return the leaders in order. Each lasts until the test notices its end."""
    leaders: list[Leadership] = []
    current: dict[str, int] = {}  # the index of each group's leader
    for event in run.trace.of_kind(LEADER_NAMED):
        member = event.event["leader"]
        group = event.event.get("group", "")
        if group in current and leaders[current[group]].member == member:
            continue  # each `world.faults` block names its first leader again
        if group in current:
            index = current.pop(group)
            leaders[index] = leaders[index]._replace(end_ns=event.at_ns)
        if member is not None:
            current[group] = len(leaders)
            leaders.append(Leadership(member, event.at_ns, run.end_ns, group))
    return leaders


def _of_group(group: str) -> str:
    return f" of group {group}" if group else ""


def choose_story(_scenario: Scenario) -> type[Story]:
    """Implement the hook `story`."""
    return ClusterStory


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
