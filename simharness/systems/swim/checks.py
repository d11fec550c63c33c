"""Checks of the SWIM protocol. Each one fails with a known bug and holds without it.

They find faults that the assertions of a scenario cannot express. Each check reads only recorded events (ruling K7). Time limits
include one extra tick, because an event can occur while a tick is running.
"""

from collections import Counter

from simharness import CheckResult, Event, PeerDecl, Scenario, Trace, check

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


class _Sleeper:
    """The pauses of one node: its open probes, those that were open at its last long pause, and the peers that it pinged since."""

    def __init__(self, tick_ns: int, timeout_ns: int, suspicion_ns: int) -> None:
        self._tick_ns, self._timeout_ns, self._suspicion_ns = tick_ns, timeout_ns, suspicion_ns
        self._pinged: dict[str, int] = {}
        self._open: dict[_Probe, bool] = {}
        self._excused: dict[_Probe, bool] = {}
        self._frozen_ns = 0
        self._resumed_ns: int | None = None

    def freeze(self, at_ns: int) -> None:
        """Record that the node is paused."""
        self._frozen_ns = at_ns

    def resume(self, at_ns: int) -> bool:
        """Record that the node resumes. Return whether the pause was long enough for the node to notice."""
        if at_ns - self._frozen_ns <= 2 * self._tick_ns:
            return False
        self._resumed_ns, self._excused, self._pinged = at_ns, dict(self._open), {}
        return True

    def follow(self, line: Event) -> bool:
        """Follow an event of this node. Return whether it blames a peer for silence during the node's own pause."""
        if line.kind == "SwimProbeSent":
            self._open[_probe_of(line)] = True
            self._pinged.setdefault(line.event["target"], line.at_ns)
        elif line.kind == "SwimTransition":
            own_timer = line.event["reason"] == "suspicion-timeout" and self._resumed_ns is not None
            recent = line.at_ns - (self._resumed_ns or 0) < self._suspicion_ns
            asked_ns = self._pinged.get(line.event["peer"], line.at_ns)
            return own_timer and recent and line.at_ns - asked_ns < self._timeout_ns
        if _ends_probe(line):
            self._open.pop(_probe_of(line), None)
        return line.kind == "SwimProbeTimedOut" and _probe_of(line) in self._excused


@check(safety=True)
def pause_is_excused(run: Trace) -> CheckResult:
    """A node that resumes after a pause of more than two tick periods blames no peer for the silence during the pause.

    No probe that was open times out. No suspicion expires before the suspect has had another probe timeout to answer.
    """
    sleepers = {
        host: _Sleeper(
            run.scenario.tick_period_ns(peer),
            peer.kind_config["probe_timeout_ns"],
            peer.kind_config["suspicion_timeout_ns"],
        )
        for host, peer in swim_peers(run.scenario).items()
    }
    judged, broken = 0, []
    for line in run.events:
        if line.kind == "Mutation":
            mutation = line.event["mutation"]
            if mutation["kind"] == "peer_kill":
                sleepers[mutation["peer"]].freeze(line.at_ns)
            elif mutation["kind"] == "peer_resurrect" and mutation.get("preserve_state"):
                judged += sleepers[mutation["peer"]].resume(line.at_ns)
        elif line.host in sleepers and sleepers[line.host].follow(line):
            broken.append(line)
    return CheckResult(judged, broken)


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


def _ends_probe(line: Event) -> bool:
    """Return whether a probe was answered or failed. The timeout of a direct Ping only ends the first phase."""
    return line.kind == "SwimProbeAcked" or (
        line.kind == "SwimProbeTimedOut" and line.event["probe_kind"] == "indirect"
    )


def swim_peers(scenario: Scenario) -> dict[str, PeerDecl]:
    """Return the peers that are SWIM nodes, by id."""
    return {peer.id: peer for peer in scenario.peers if peer.kind == "swim"}
