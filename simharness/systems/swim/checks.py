"""Checks of the SWIM protocol. Each one fails with a known bug and holds without it.

They find faults that the assertions of a scenario cannot express. Each check reads only recorded events (ruling K7). Time limits
include one extra tick, because an event can occur while a tick is running.
"""

from collections import Counter
from typing import Final

from simharness import CheckResult, Event, PeerDecl, Scenario, Trace, check
from simharness.extension import Topology

_Probe = tuple[str | None, str, int]
"""A probe: observer, target, sequence number."""

_REFUSED_PING: Final = "refused Ping"

_DEEPEST_SIGMAS: Final = 3
"""The jitter table ends at 2.886 standard deviations (§5.6)."""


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
def suspicion_runs_its_time(run: Trace) -> CheckResult:
    """An observer's timer declares a peer Dead only after a full suspicion timeout.

    The timeout starts when the observer's opinion of the peer last changed from Alive to Suspect.
    """
    timeout_ns = {peer.id: peer.kind_config["suspicion_timeout_ns"] for peer in swim_peers(run.scenario).values()}
    since: dict[tuple[str, str], int] = {}
    judged, broken = 0, []
    for line in run.events:
        if line.kind != "SwimTransition" or line.host not in timeout_ns:
            continue
        event, pair = line.event, (line.host, line.event["peer"])
        if (event["from"], event["to"]) == ("Alive", "Suspect"):
            since[pair] = line.at_ns
        elif event["reason"] == "suspicion-timeout" and pair in since:
            judged += 1
            if line.at_ns - since[pair] < timeout_ns[line.host]:
                broken.append(line)
    return CheckResult(judged, broken)


@check(safety=True)
def answered_is_not_buried(run: Trace) -> CheckResult:
    """An observer's timer never declares a peer Dead after an acknowledged probe of it, unless another probe failed since."""
    answered: dict[tuple[str | None, str], bool] = {}
    judged, broken = 0, []
    for line in run.events:
        if _ends_probe(line):
            answered[line.host, line.event["target"]] = line.kind == "SwimProbeAcked"
        elif line.kind == "SwimTransition" and line.event["reason"] == "suspicion-timeout":
            judged += 1
            if answered.get((line.host, line.event["peer"])):
                broken.append(line)
    return CheckResult(judged, broken)


class _Prober:
    """The probing state of one node.

    It holds the open probe, the requested probes, when the next one must start, and the peers that the node holds Dead.
    """

    def __init__(self, tick_ns: int) -> None:
        self._tick_ns = tick_ns
        self._target: str | None = None
        self._sequence = 0
        self._dead: dict[str, bool] = {}
        self._due_ns: int | None = None
        self.owed: dict[str, Event] = {}

    def failed_send(self, line: Event) -> bool:
        """Follow a failed send. Return whether it requests a probe that was not requested before."""
        peer = line.event["to"]
        if self._dead.get(peer) or peer in self.owed or peer == self._target:
            return False
        self.owed[peer] = line
        if self._target is None:
            self._due_ns = line.at_ns + self._tick_ns
        return True

    def follow(self, line: Event) -> bool:
        """Follow an event of this node. Return whether it is a probe that starts late."""
        event = line.event
        if line.kind == "SwimTransition":
            self._dead[event["peer"]] = dead = event["to"] == "Dead"
            if dead and self.owed.pop(event["peer"], None) is not None and not self.owed:
                self._due_ns = None
            if dead and event["peer"] == self._target and event["reason"] == "suspicion-timeout":
                self._ended(line)
        elif line.kind == "SwimProbeSent" and event["probe_kind"] == "direct" and self._target is None:
            late = self.late(line.at_ns)
            self.owed.pop(event["target"], None)
            self._target, self._sequence, self._due_ns = event["target"], event["sequence"], None
            return late
        elif _ends_probe(line) and event["sequence"] == self._sequence:
            self._ended(line)
        return False

    def late(self, at_ns: int) -> bool:
        """Return whether a probe should have started before this time."""
        return self._due_ns is not None and at_ns > self._due_ns

    def _ended(self, line: Event) -> None:
        self._target = None
        self._due_ns = line.at_ns + self._tick_ns if self.owed else None


@check
def demand_is_served(run: Trace) -> CheckResult:
    """After a failed send to a peer that is held Alive, the node probes without idle ticks until it has probed that peer.

    Only for clusters without re-probes of Dead peers, because the Ping of a re-probe looks like a probe.
    """
    scenario = run.scenario
    probers = {host: _Prober(scenario.tick_period_ns(peer)) for host, peer in swim_peers(scenario).items()}
    judged, broken = 0, []
    # A suspected peer is also asked beside the open probe. Such a Ping has no time-out, so it is not a probe of the round.
    probes = {_probe_of(line) for line in run.events if line.kind in ("SwimProbeAcked", "SwimProbeTimedOut")}
    lasts_ns = 2 * max(peer.kind_config["probe_timeout_ns"] for peer in swim_peers(scenario).values())
    sent = run.of_kind("SwimProbeSent")
    probes |= {_probe_of(line) for line in sent if line.at_ns + lasts_ns > scenario.duration_ns}  # open at the end
    for line in run.events:
        if line.kind == "SwimProbeSent" and _probe_of(line) not in probes:
            continue
        if line.kind == "SendFailed":
            judged += probers[line.event["from"]].failed_send(line)
        elif line.host in probers and line.kind.startswith("Swim") and probers[line.host].follow(line):
            broken.append(line)
    for prober in probers.values():
        if prober.late(scenario.duration_ns):
            broken += list(prober.owed.values())[:1]
    return CheckResult(judged, broken)


@check(safety=True)
def acks_answer_their_probe(run: Trace) -> CheckResult:
    """Each acknowledged probe matches exactly one sent probe with the same (target, sequence).

    The ack comes no earlier than the links allow for a Ping and its Ack. A probe whose Ping was refused at the sender is never
    acknowledged directly.
    """
    floor_ns = _round_trips(run.scenario)
    sent: dict[_Probe, tuple[Event, bool]] = {}
    latest: dict[tuple[str, str], str] = {}
    judged, broken = 0, []
    for line in run.events:
        match line.kind:
            case "MessageSent":
                latest[line.host or "", line.event["peer"]] = line.event["message_kind"].rpartition("::")[2]
            case "DropOnSend" if latest.get((line.event["from"], line.event["to"])) == "Ping":
                latest[line.event["from"], line.event["to"]] = _REFUSED_PING
            case "SwimProbeSent" if (
                line.event["probe_kind"] == "direct"
            ):  # the Ping is the latest message to its target
                lost = latest[line.host or "", line.event["target"]] == _REFUSED_PING
                sent.setdefault(_probe_of(line), (line, lost))
            case "SwimProbeAcked":
                judged += 1
                probe, lost = sent.get(_probe_of(line), (None, False))
                direct = line.event["probe_kind"] == "direct"
                too_soon = (
                    probe is not None and line.at_ns - probe.at_ns < floor_ns[line.host or "", line.event["target"]]
                )
                if probe is None or too_soon or (lost and direct):
                    broken.append(line)
    return CheckResult(judged, broken)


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


@check(safety=True)
def asked_before_dead(run: Trace) -> CheckResult:
    """A node that declares a peer Dead by its own timer has pinged it within the last probe timeout and one tick."""
    peers = swim_peers(run.scenario)
    pinged: dict[tuple[str, str], int] = {}
    judged, broken = 0, []
    for line in run.events:
        if line.host not in peers:
            continue
        if line.kind == "SwimProbeSent" and line.event["probe_kind"] == "direct":
            pinged[line.host, line.event["target"]] = line.at_ns
        elif line.kind == "SwimTransition" and line.event["reason"] == "suspicion-timeout":
            judged += 1
            peer = peers[line.host]
            patience_ns = int(peer.kind_config["probe_timeout_ns"]) + run.scenario.tick_period_ns(peer)
            if line.at_ns - pinged.get((line.host, line.event["peer"]), 0) > patience_ns:
                broken.append(line)
    return CheckResult(judged, broken)


@check
def probed_in_every_round(run: Trace) -> CheckResult:
    """A node probes each peer that never dies at least once in N + 2 periods, even while other peers die, join or return.

    A round has N - 1 periods. Probes that were requested out of turn can add two, and the start of a round one.
    """
    scenario = run.scenario
    peers = swim_peers(scenario)
    since: dict[str, int] = dict.fromkeys(peers, 0)
    killed = {
        line.event["mutation"]["peer"]: True
        for line in run.events
        if line.kind == "Mutation" and line.event["mutation"]["kind"] == "peer_kill"
    }
    steady = [peer for peer in peers if peer not in killed]
    probed: dict[tuple[str, str], int] = {}
    judged, broken = 0, []
    for line in run.events:
        if line.kind == "Mutation" and line.event["mutation"]["kind"] in ("peer_kill", "peer_resurrect"):
            since[line.event["mutation"]["peer"]] = line.at_ns
        elif line.host in peers and line.kind == "SwimProbeSent" and line.event["probe_kind"] == "direct":
            judged += 1
            probed[line.host, line.event["target"]] = line.at_ns
            tick_ns = scenario.tick_period_ns(peers[line.host])
            limit_ns = (len(peers) + 2) * period_ns(scenario, line.host) + tick_ns
            waiting = [max(since[line.host], probed.get((line.host, peer), 0)) for peer in steady if peer != line.host]
            if waiting and line.at_ns - min(waiting) > limit_ns:
                broken.append(line)
    return CheckResult(judged, broken)


def period_ns(scenario: Scenario, observer: str) -> int:
    """Return the time between two probes of an observer if they fail."""
    config = swim_peers(scenario)[observer].kind_config
    interval_ns, timeout_ns = int(config["probe_interval_ns"]), int(config["probe_timeout_ns"])
    return max(interval_ns, 2 * timeout_ns)


def _probe_of(line: Event) -> _Probe:
    return line.host, line.event["target"], line.event["sequence"]


def _ends_probe(line: Event) -> bool:
    """Return whether a probe was answered or failed. The timeout of a direct Ping only ends the first phase."""
    return line.kind == "SwimProbeAcked" or (
        line.kind == "SwimProbeTimedOut" and line.event["probe_kind"] == "indirect"
    )


def _round_trips(scenario: Scenario) -> dict[tuple[str, str], int]:
    """Return the shortest round trip of a Ping and its Ack, for every ordered pair."""
    topology, hosts = Topology(scenario), tuple(swim_peers(scenario))
    one_way = {(a, b): _least_ns(topology, a, b) for a in hosts for b in hosts if a != b}
    return {(a, b): there + one_way[b, a] for (a, b), there in one_way.items()}


def _least_ns(topology: Topology, source: str, target: str) -> int:
    """Return the shortest possible delay of a route; 0 if there is none."""
    legs = topology.legs(source, target)
    return sum(max(0, leg.latency_ns - _DEEPEST_SIGMAS * leg.jitter_stddev_ns) for leg in legs)


def swim_peers(scenario: Scenario) -> dict[str, PeerDecl]:
    """Return the peers that are SWIM nodes, by id."""
    return {peer.id: peer for peer in scenario.peers if peer.kind == "swim"}
