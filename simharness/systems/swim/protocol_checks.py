"""Check that a SWIM cluster's traffic returns to its idle level by the end of a run.

The protocol model cannot check this, because it sees only one node at a time.
"""

from collections import Counter
from typing import Final

from simharness import CheckResult, Event, Trace, check
from simharness.scenario import PeerDecl
from simharness.systems.swim.checks import swim_peers
from simharness.systems.swim.config import SYNC_INTERVALS

_MAX_BYTES_WITHOUT_GOSSIP: Final = 330
"""A Ping or Ack exceeds this size exactly if it carries an update, a name or metadata."""

_PING_COUNT_TOLERANCE: Final = 1 + SYNC_INTERVALS // 10


def _message_type(record: Event) -> str:
    """Return the type of an event's message without its namespace, such as `Ping`."""
    return str(record.event.get("message_kind", "")).rpartition("::")[2]


def _final_members(run: Trace) -> dict[str, PeerDecl]:
    """Return the peers that run at the end, and have not left."""
    mutations = [record.event["mutation"] for record in run.of_kind("Mutation")]
    last_mutation = {mutation.get("peer"): mutation["kind"] for mutation in mutations}
    return {
        host: peer
        for host, peer in swim_peers(run.scenario).items()
        if last_mutation.get(host) != "peer_kill" and "leave_at_ns" not in peer.kind_config
    }


def _last_event(run: Trace, host: str) -> Event:
    return next((record for record in reversed(run.events) if record.host == host), run.events[-1])


@check
def traffic_settles(run: Trace) -> CheckResult:
    """In the last period of anti-entropy, members send each other about a Ping per interval, a few digests, and Acks.

    Any other message means that their states differ, or that equal states have different digests.

    In a run without faults, gossip has ended by then too. Only for runs that end long after their last change.
    """
    members = _final_members(run)
    config = next(iter(members.values())).kind_config
    start_ns = run.scenario.duration_ns - SYNC_INTERVALS * config["probe_interval_ns"]
    in_last_period = [
        record for record in run.of_kind("MessageSent") if start_ns <= record.at_ns < run.scenario.duration_ns
    ]
    sent = [record for record in in_last_period if record.host in members and record.event["peer"] in members]

    violations = [record for record in sent if _message_type(record) not in ("Ping", "Ack", "JoinRequest")]
    if not run.scenario.mutations:
        violations += [record for record in sent if record.event["size"] > _MAX_BYTES_WITHOUT_GOSSIP]
    if len(members) > 1:  # a lone member has no peer to ping
        for host in members:
            counts = Counter(_message_type(record) for record in sent if record.host == host)
            has_wrong_ping_rate = abs(counts["Ping"] - SYNC_INTERVALS) > _PING_COUNT_TOLERANCE
            has_too_many_digests = counts["JoinRequest"] > 2 * len(members)
            if has_wrong_ping_rate or has_too_many_digests:
                # No single event is at fault, so point at the host's last event.
                violations.append(_last_event(run, host))
    return CheckResult(len(sent), violations)
