"""Checks over the trace of a whole SWIM run, for claims that scenario assertions cannot express.

The SWIM properties use these checks. Each reads only the scenario and the recorded events, and
returns the number of cases that it examined together with the events that violate it.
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
    violations = [
        record
        for record in run.events
        if record.kind in ("SwimTransition", "SwimIncarnationBumped", "SwimProbeTimedOut")
    ]
    open_probes: dict[_Probe, Event] = {}
    probe_counts: Counter[str | None] = Counter()
    for record in run.events:
        if record.kind == "SwimProbeSent":
            probe_counts[record.host] += 1
            open_probes[_probe_of(record)] = record
        elif record.kind == "SwimProbeAcked" and open_probes.pop(_probe_of(record), None) is None:
            violations.append(record)

    end_ns = run.scenario.duration_ns
    for record in open_probes.values():
        assert record.host is not None
        if end_ns - record.at_ns > peers[record.host].kind_config["probe_timeout_ns"]:
            violations.append(record)
    for peer in peers.values():
        if probe_counts[peer.id] < end_ns // peer.kind_config["probe_interval_ns"] - len(peers):
            # A skipped probe leaves no event, so point at the peer's last event instead.
            violations += [record for record in run.events if record.host == peer.id][-1:]
    return CheckResult(sum(probe_counts.values()), violations)


@check(safety=True)
def only_dead_peers_declared_dead(run: Trace) -> CheckResult:
    """A node holds a peer Dead only from a time at which the process of the peer does not run."""
    is_down: dict[str, bool] = dict.fromkeys(swim_peers(run.scenario), False)
    mutation_count = 0
    violations = []
    for record in run.events:
        if record.kind == "Mutation":
            mutation_count += 1
            mutation = record.event["mutation"]
            if mutation["kind"] in ("peer_kill", "peer_resurrect"):
                is_down[mutation["peer"]] = mutation["kind"] == "peer_kill"
        elif (
            record.kind == "SwimTransition"
            and record.event["to"] == "Dead"
            and not is_down.get(record.event["peer"], True)
        ):
            violations.append(record)
    return CheckResult(mutation_count, violations)


def _probe_of(record: Event) -> _Probe:
    return record.host, record.event["target"], record.event["sequence"]


def swim_peers(scenario: Scenario) -> dict[str, PeerDecl]:
    """Return the peers that are SWIM nodes, by id."""
    return {peer.id: peer for peer in scenario.peers if peer.kind == "swim"}
