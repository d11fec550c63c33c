"""A check of the traffic of a whole cluster. The model cannot judge that, because it sees one node at a time."""

from collections import Counter
from typing import Final

from simharness import CheckResult, Event, Trace, check
from simharness.scenario import PeerDecl
from simharness.systems.swim.checks import swim_peers
from simharness.systems.swim.config import SYNC_INTERVALS

_BARE_BYTES: Final = 330
"""A Ping or Ack is shorter without an update, a name or metadata, and longer with one."""


def _message(line: Event) -> str:
    """Return the kind of message that an event sends or receives; empty for other events."""
    return str(line.event.get("message_kind", "")).rpartition("::")[2]


def _members_in_the_end(run: Trace) -> dict[str, PeerDecl]:
    """Return the peers that run at the end, and have not left."""
    mutations = [line.event["mutation"] for line in run.of_kind("Mutation")]
    last = {mutation.get("peer"): mutation["kind"] for mutation in mutations}
    return {
        host: peer
        for host, peer in swim_peers(run.scenario).items()
        if last.get(host) != "peer_kill" and "leave_at_ns" not in peer.kind_config
    }


def _last_event(run: Trace, host: str) -> Event:
    return next((line for line in reversed(run.events) if line.host == host), run.events[-1])


@check
def traffic_settles(run: Trace) -> CheckResult:
    """In the last period of anti-entropy, members send each other about a Ping per interval, a few digests, and Acks.

    Any other message means that their states differ, or that equal states have different digests.

    In a run without faults, gossip has ended by then too. Only for runs that end long after their last change.
    """
    members = _members_in_the_end(run)
    config = next(iter(members.values())).kind_config
    start_ns = run.scenario.duration_ns - SYNC_INTERVALS * config["probe_interval_ns"]
    sent = [
        line
        for line in run.of_kind("MessageSent")
        if start_ns <= line.at_ns < run.scenario.duration_ns and line.host in members and line.event["peer"] in members
    ]
    broken = [line for line in sent if _message(line) not in ("Ping", "Ack", "JoinRequest")]
    if not run.scenario.mutations:
        broken += [line for line in sent if line.event["size"] > _BARE_BYTES]
    for host in members if len(members) > 1 else ():
        counts = Counter(_message(line) for line in sent if line.host == host)
        if abs(counts["Ping"] - SYNC_INTERVALS) > 1 + SYNC_INTERVALS // 10 or counts["JoinRequest"] > 2 * len(members):
            broken.append(_last_event(run, host))
    return CheckResult(len(sent), broken)
