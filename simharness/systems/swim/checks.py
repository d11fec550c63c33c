"""Checks of the SWIM protocol. Each one fails with a known bug and holds without it.

They find faults that the assertions of a scenario cannot express. Each check reads only recorded events (ruling K7). Time limits
include one extra tick, because an event can occur while a tick is running.
"""

from collections import Counter

from simharness import CheckResult, Event, Scenario, Trace, check
from simharness.scenario import PeerDecl

_Probe = tuple[str | None, str, int]
"""A probe: observer, target, sequence number."""


@check
def healthy_cluster(run: Trace) -> CheckResult:
    """In a cluster without disturbances, no state changes, every probe is acknowledged, and no probe is skipped.

    A probe may still be open at the end of the run. A node sends at least floor(duration / interval) - N probes.
    """
    peers = swim_peers(run.scenario)
    broken = [
        line for line in run.events if line.kind in ("SwimTransition", "SwimIncarnationBumped", "SwimProbeTimedOut")
    ]
    waiting: dict[_Probe, Event] = {}
    sent: Counter[str | None] = Counter()
    for line in run.events:
        if line.kind == "SwimProbeSent":
            sent[line.host] += 1
            waiting[_probe_of(line)] = line
        elif line.kind == "SwimProbeAcked" and waiting.pop(_probe_of(line), None) is None:
            broken.append(line)
    end_ns = run.scenario.duration_ns
    broken += [
        line
        for line in waiting.values()
        if end_ns - line.at_ns > peers[line.host or ""].kind_config["probe_timeout_ns"]
    ]
    for peer in peers.values():
        if sent[peer.id] < end_ns // peer.kind_config["probe_interval_ns"] - len(peers):
            broken += [line for line in run.events if line.host == peer.id][-1:]
    return CheckResult(sum(sent.values()), broken)


@check(safety=True)
def only_dead_peers_declared_dead(run: Trace) -> CheckResult:
    """A node holds a peer Dead only from a time at which the process of the peer does not run."""
    down: dict[str, bool] = dict.fromkeys(swim_peers(run.scenario), False)
    judged, broken = 0, []
    for line in run.events:
        if line.kind == "Mutation":
            judged += 1
            if line.event["mutation"]["kind"] in ("peer_kill", "peer_resurrect"):
                down[line.event["mutation"]["peer"]] = line.event["mutation"]["kind"] == "peer_kill"
        elif line.kind == "SwimTransition" and line.event["to"] == "Dead" and not down.get(line.event["peer"], True):
            broken.append(line)
    return CheckResult(judged, broken)


def _probe_of(line: Event) -> _Probe:
    return line.host, line.event["target"], line.event["sequence"]


def swim_peers(scenario: Scenario) -> dict[str, PeerDecl]:
    """Return the peers that are SWIM nodes, by id."""
    return {peer.id: peer for peer in scenario.peers if peer.kind == "swim"}
