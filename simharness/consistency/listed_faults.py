"""Choose the faults that a search tries on one request.

A fault inside a transaction only rolls it back. So faults hit only *durable* writes: commits, writes
outside a transaction, and messages. A *visit* is one statement, message, reply or file change of a run.

The aim is to interrupt the service between any two durable writes, with few trials:

- A write to a server loses its reply. Depending on that trial, `further_faults` adds a crash and a lost request.
- A message without a reply is lost.
- Before a write to SQLite or to a file, the service crashes.

In the last two cases, no fault separates the write from a message that follows it. So the service also
crashes before that message.

The kind `crash` comes after a message, but before a SQLite statement or a file change. A reply is paired
with its request by their numbers: the nth reply of a site is taken to answer the nth request.
"""

from collections.abc import Sequence

from simharness.consistency.fault_points import compared_visits, fault_points
from simharness.consistency.observation import Visit
from simharness.consistency.serial_runs import SerialRuns
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.shared.service_table import Disturbance, TrialFault


def first_faults(runs: SerialRuns, position: int) -> list[TrialFault]:
    """Return the faults of the request at `position` that are tried whatever other trials show."""
    lost_replies = _faults_at_durable_writes(runs, position, "lose_reply")
    at_writes_without_reply = [
        fault
        for fault in _crashes_and_lost_requests(runs, position)
        if not any(fault.is_at_point_of(lost_reply) for lost_reply in lost_replies)
    ]
    messages = messages_after_unanswered_writes(compared_visits(runs.alone(position), runs.options))
    before_messages = [point.fault for point in fault_points(runs, position, "crash_before") if point.visit in messages]
    return lost_replies + at_writes_without_reply + before_messages


def further_faults(runs: SerialRuns, position: int, tried: TrialFault, visits: Sequence[Visit]) -> list[TrialFault]:
    """Return the faults to try after the trial with the fault `tried`, whose visits are `visits`.

    After a lost reply, these are a crash and a lost request at the same write. But most services just give
    up when they lose a reply. A crash after that write then leaves the same data, and a lost request leaves
    the same data as a lost reply to the previous write, so both are skipped. The first and the last write
    get them anyway, because a crash also loses what the process keeps in memory.
    """
    if tried.kind != "lose_reply":
        return []
    lost_replies = _faults_at_durable_writes(runs, position, "lose_reply")
    is_middle_write = tried in lost_replies[1:-1]
    if is_middle_write and has_given_up(tried, visits):
        return []
    return [fault for fault in _crashes_and_lost_requests(runs, position) if fault.is_at_point_of(tried)]


def has_given_up(lost_reply: TrialFault, visits: Sequence[Visit]) -> bool:
    """Tell whether the test's client has retried, and nothing was written between the lost reply and that retry."""
    request_under_test = _first_request_of_test(visits).interaction.site
    is_after_lost_reply = False
    for visit in visits:
        site = visit.interaction.site
        if not is_after_lost_reply:
            is_after_lost_reply = site.type == "reply" and (site.listed, visit.nth) == (lost_reply.site, lost_reply.nth)
        elif site == request_under_test:
            return True
        elif visit.is_write:  # even one that is not compared, such as removing a lock file: a crash would skip it
            return False
    return False  # the client has not retried, so the service has coped with the lost reply


def _first_request_of_test(visits: Sequence[Visit]) -> Visit:
    """Return the request under test. The queries with which the test peer reads the state come later."""
    requests = (visit for visit in visits if visit.interaction.site.type == "request")
    return next(visit for visit in requests if visit.interaction.site.service == TEST_PEER)


def messages_after_unanswered_writes(visits: Sequence[Visit]) -> list[Visit]:
    """Return each durable message that follows a write of the same peer, without a reply between them."""
    messages = []
    unanswered_write_by_peer: dict[str, Visit] = {}
    for visit in filter(_is_write_or_its_reply, visits):
        interaction = visit.interaction
        if interaction.site.type == "reply":
            receiver = interaction.other_peer
            unanswered_write_by_peer.pop(receiver, None)
            continue
        previous = unanswered_write_by_peer.get(interaction.peer)
        if interaction.site.type == "request" and previous and not _is_pipelined(previous, visit):
            messages.append(visit)
        unanswered_write_by_peer[interaction.peer] = visit
    return messages


def _is_write_or_its_reply(visit: Visit) -> bool:
    """Leave out reads, and the messages within a server's transaction, whose replies are not lost in any trial."""
    interaction = visit.interaction
    is_in_transaction_of_server = interaction.is_uncommitted and interaction.site.type != "statement"
    return interaction.effect.can_write and not is_in_transaction_of_server


def _is_pipelined(previous: Visit, message: Visit) -> bool:
    """Tell whether a message leaves together with the previous write, so that a crash would lose both."""
    is_same_connection = previous.interaction.site.type == "request" and previous.connection == message.connection
    return is_same_connection and previous.after_ms == message.after_ms


def durable_writes(writes: Sequence[Visit]) -> list[Visit]:
    """Leave out each write inside a transaction, if a commit or another durable write follows on its connection.

    A write without a later commit stays, because the transaction may end in a way that we do not recognise.
    """
    durable = []
    connections_with_later_commit = set[tuple[str, int]]()
    for write in reversed(writes):
        if not write.interaction.is_uncommitted:
            connections_with_later_commit.add(write.connection)
            durable.append(write)
        elif write.connection not in connections_with_later_commit:
            durable.append(write)
    durable.reverse()
    return durable


def _crashes_and_lost_requests(runs: SerialRuns, position: int) -> list[TrialFault]:
    crashes = _faults_at_durable_writes(runs, position, "crash")
    return crashes + _faults_at_durable_writes(runs, position, "lose_request")


def _faults_at_durable_writes(runs: SerialRuns, position: int, kind: Disturbance) -> list[TrialFault]:
    """Return one fault of this kind for each durable write that can suffer it."""
    fault_by_visit = {point.visit: point.fault for point in fault_points(runs, position, kind)}
    return [fault_by_visit[visit] for visit in durable_writes(list(fault_by_visit))]
