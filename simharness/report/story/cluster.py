"""Work out what happened to the members of a cluster before a failure: faults, changes of leader and log lines.

A service test has a *cluster* if replicas of one service talk to each other, a workload runs, or a leader is named.
Its *members* here are the peers of all services, not only those that clients connect to.
The leader is known only from `LeaderNamed` events. The report does not guess it.

A property whose history fails has no members, but its faults are listed in the same way.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from simharness.processes.report.server_logs import rank_log_lines
from simharness.processes.shared.program_events import PROGRAM_DATA_LOST
from simharness.processes.shared.service_events import LEADER_NAMED, TEST_BEGAN, TEST_PEER
from simharness.report.story.failure_history import HistoryRow, Section
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.timeline import distance_ns
from simharness.simulator.checks.histories.operations import EVENT
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.support.units import seconds

_MAX_LOG_LINES: Final = 30
_BEFORE_EFFECTS: Final = -3
"""The `HistoryRow.order` of a fault."""
_LEADERS: Final = "leaders, when the test noticed them"
_LOGS: Final = "log lines that may matter (a guess; `simharness run FILE --output` prints all)"


class Leadership(NamedTuple):
    """A time in which the test took one member for the leader."""

    member: str
    start_ns: int
    end_ns: int


def members_of(run: RunReport) -> list[str]:
    """Return the members of the run's cluster, or nothing if it has no cluster."""
    test = run.trace.scenario.test
    if test is None:
        return []
    service_of = driver_kind().groups(run.trace.scenario)
    has_history_or_leader = any(
        event.host == TEST_PEER and event.kind in (EVENT, LEADER_NAMED) for event in run.trace.events
    )
    replicas_talk = any(
        message.source != message.target and service_of.get(message.source, "") == service_of.get(message.target)
        for message in run.messages
    )
    return list(service_of) if has_history_or_leader or replicas_talk else []


def leaderships(run: RunReport) -> list[Leadership]:
    """Return the leaders in order. Each lasts until the test notices its end. A single server leads nothing."""
    if len(members_of(run)) <= 1:
        return []
    leaders: list[Leadership] = []
    current = None
    for event in run.trace.of_kind(LEADER_NAMED):
        member = event.event["leader"]
        if member == current:
            continue  # each `world.faults` block names its first leader again
        if current is not None:
            leaders[-1] = leaders[-1]._replace(end_ns=event.at_ns)
        if member is not None:
            leaders.append(Leadership(member, event.at_ns, run.end_ns))
        current = member
    return leaders


def _with_role(run: RunReport, leaders: Sequence[Leadership], peer: str, at_ns: int) -> str:
    """Return a peer's name with its role at a time, if that is known."""
    leader = next((each.member for each in reversed(leaders) if each.start_ns <= at_ns <= each.end_ns), None)
    test = run.trace.scenario.test
    if leader is None or test is None:
        return peer
    if peer == leader:
        return f"{peer} (leader)"
    # A peer of another service, such as a sentinel or a proxy, is not a follower.
    service_of = driver_kind().groups(run.trace.scenario)
    can_lead = any(service_of.get(peer) == service_of.get(each.member) for each in leaders)
    return f"{peer} (follower)" if can_lead else peer


def cluster_sections(
    run: RunReport, failure: FailedCheck, faults: Sequence[FaultSpan], effects: Iterable[HistoryRow]
) -> list[Section]:
    """Return the faults, the leaders and the log lines up to the failure. The rows nearest to the proof rank first.

    Args:
        run: The run.
        failure: Its first failure.
        faults: The faults of the run.
        effects: The rows that say what the faults have hit, or what a restart has lost.
    """
    proof_ns = failure.decisive_times_ns(run.end_ns)
    end_ns = proof_ns[-1]
    faults = [fault for fault in faults if fault.start_ns <= end_ns]
    leaders = leaderships(run)

    def distance_from_proof(start_ns: int, stop_ns: int) -> int:
        return min(distance_ns(at_ns, start_ns, stop_ns) for at_ns in proof_ns)

    # The first loss of data after a write may be far from any operation, and still be the cause.
    losses = [event for event in run.trace.of_kind(PROGRAM_DATA_LOST) if event.at_ns >= proof_ns[0]]
    fault_rows = []
    for row in effects:
        is_first_loss = bool(losses) and row.order == losses[0].number
        fault_rows.append(row._replace(rank=-1 if is_first_loss else distance_from_proof(row.at_ns, row.at_ns)))
    for fault in faults:
        targets = ", ".join(_with_role(run, leaders, peer, fault.start_ns) for peer in fault.targets)
        text = f"{fault.label}, until {seconds(fault.end_ns)}"
        rank = distance_from_proof(fault.start_ns, fault.end_ns)
        fault_rows.append(HistoryRow(fault.start_ns, _BEFORE_EFFECTS, targets or "network", text, "fault", rank=rank))

    leader_rows = []
    for index, leader in enumerate(leaders):
        text = "is the leader"
        if index and leaders[index - 1].member != leader.member:
            text = f"replaces {leaders[index - 1].member}"
        if leader.end_ns < run.end_ns and all(other.start_ns != leader.end_ns for other in leaders):
            text += f", and has stepped down by {seconds(leader.end_ns)}"
        rank = distance_from_proof(leader.start_ns, leader.end_ns)
        leader_rows.append(HistoryRow(leader.start_ns, index, leader.member, text, rank=rank))
    # The test notices a leader late, so the first change after the proof may have happened during it.
    known_count = sum(leader.start_ns <= end_ns for leader in leaders)
    leader_rows = leader_rows[: known_count + 1]

    instants_ns = [*proof_ns, *(leader.start_ns for leader in leaders[1:])]
    instants_ns += [at_ns for fault in faults for at_ns in (fault.start_ns, fault.end_ns)]
    log_rows = _log_rows(run, sorted(instants_ns), end_ns)

    sections = [Section("faults", sorted(fault_rows))]
    if leader_rows:
        sections.append(Section(_LEADERS, leader_rows))
    if log_rows:
        sections.append(Section(_LOGS, sorted(log_rows), is_sample=True))
    return sections


def _log_rows(run: RunReport, instants_ns: Sequence[int], end_ns: int) -> list[HistoryRow]:
    """Return lines from the first instant until `end_ns`. Without an earlier instant, begin with the test."""
    start_ns = instants_ns[0]
    if start_ns == end_ns:
        start_ns = next((event.at_ns for event in run.trace.of_kind(TEST_BEGAN)), 0)
    members = members_of(run)
    events = [event for event in run.trace.events if event.host in members and start_ns <= event.at_ns <= end_ns]
    lines = rank_log_lines(events, instants_ns)[:_MAX_LOG_LINES]
    return [
        HistoryRow(line.event.at_ns, line.event.number, str(line.event.host), line.text, rank=rank)
        for rank, line in enumerate(lines)
    ]
