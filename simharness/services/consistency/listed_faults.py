"""Choose the faults that a search tries on one request.

A fault inside a transaction only rolls it back, so faults hit *durable* writes: commits, writes
outside a transaction, and messages. Each first loses its reply. That trial shows whether a crash and
a lost request can leave any other data there.

A service must crash between any two of its durable writes. It crashes before each SQLite statement
or file change, and after each reply. That leaves the time between a write without a reply and the
next message, so it also crashes before such a message.
"""

from collections.abc import Sequence

from simharness.services.consistency.fault_points import compared_visits, fault_points
from simharness.services.consistency.observation import Visit
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.simulator.process_formats.consistency import Disturbance, TrialFault
from simharness.simulator.process_formats.service_test import TEST_PEER


def first_faults(runs: SerialRuns, position: int) -> list[TrialFault]:
    """Return the lost replies of a request, and the other faults at and after the writes that have no reply."""
    lost_replies = _durable_faults(runs, position, "lose_reply")
    others = [fault for fault in _other_faults(runs, position) if not any(map(fault.is_at_point_of, lost_replies))]
    messages = messages_after_unanswered_writes(compared_visits(runs.alone(position), runs.options))
    crashes = [point.fault for point in fault_points(runs, position, "crash_before") if point.visit in messages]
    return lost_replies + others + crashes


def messages_after_unanswered_writes(visits: Sequence[Visit]) -> list[Visit]:
    """Return each durable message whose sender has had no reply since its previous write."""
    messages = []
    unanswered_by_peer: dict[str, Visit] = {}
    for visit in visits:
        interaction = visit.interaction
        site_type = interaction.site.type
        is_uncommitted_message = interaction.is_uncommitted and site_type != "statement"
        if is_uncommitted_message or not interaction.effect.can_write:
            continue
        if site_type == "reply":
            unanswered_by_peer.pop(interaction.other_peer, None)
            continue
        previous = unanswered_by_peer.get(interaction.peer)
        if site_type == "request" and previous and not _is_pipelined(previous, visit):
            messages.append(visit)
        unanswered_by_peer[interaction.peer] = visit
    return messages


def _is_pipelined(previous: Visit, message: Visit) -> bool:
    """Tell whether a message leaves together with the previous write, so that a crash would lose both."""
    is_same_connection = previous.interaction.site.type == "request" and previous.connection == message.connection
    return is_same_connection and previous.after_ms == message.after_ms


def faults_after_lost_reply(
    runs: SerialRuns, position: int, lost_reply: TrialFault, visits: Sequence[Visit]
) -> list[TrialFault]:
    """Return the other faults at the write whose reply was lost. `visits` are those of that trial.

    If the service just gave up, a crash after that write would leave the same data, and a lost request
    would leave the data of the previous write. The first and last writes get these faults anyway,
    because a crash also loses what the process keeps in memory.
    """
    lost_replies = _durable_faults(runs, position, "lose_reply")
    if lost_reply in lost_replies[1:-1] and has_given_up(lost_reply, visits):
        return []
    return [fault for fault in _other_faults(runs, position) if fault.is_at_point_of(lost_reply)]


def has_given_up(lost_reply: TrialFault, visits: Sequence[Visit]) -> bool:
    """Tell whether the client has retried after a lost reply, and no service has written anything in between."""
    has_lost_reply = False
    client_request = next(visit.interaction.site for visit in visits if visit.interaction.client == TEST_PEER)
    for visit in visits:
        site = visit.interaction.site
        if not has_lost_reply:
            has_lost_reply = site.type == "reply" and (site.listed, visit.nth) == (lost_reply.site, lost_reply.nth)
        elif site == client_request:
            return True
        elif visit.is_write:
            return False
    return False


def durable_writes(writes: Sequence[Visit]) -> list[Visit]:
    """Leave out each uncommitted write that a commit follows.

    A write without a later commit stays, because the transaction may end in a way that we do not recognise.
    """
    durable = []
    connections_with_commit = set[tuple[str, int]]()
    for write in reversed(writes):
        if not write.interaction.is_uncommitted:
            connections_with_commit.add(write.connection)
            durable.append(write)
        elif write.connection not in connections_with_commit:
            durable.append(write)
    return durable[::-1]


def _other_faults(runs: SerialRuns, position: int) -> list[TrialFault]:
    return _durable_faults(runs, position, "crash") + _durable_faults(runs, position, "lose_request")


def _durable_faults(runs: SerialRuns, position: int, kind: Disturbance) -> list[TrialFault]:
    fault_by_visit = {point.visit: point.fault for point in fault_points(runs, position, kind)}
    return [fault_by_visit[visit] for visit in durable_writes(list(fault_by_visit))]
