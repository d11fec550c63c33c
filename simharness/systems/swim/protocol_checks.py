"""The rules that a SWIM node keeps in every run, whatever its settings and the faults.

The checks of `checks.py` judge outcomes, and each holds only in some scenarios. These judge each step of each node, so a broken
rule fails at once, even if the cluster recovers from it. They need round trips below the probe timeout, and no slow peers.
"""

from collections import Counter
from itertools import groupby
from typing import Final, NamedTuple

from simharness import CheckResult, Event, PeerDecl, Trace, check, mutations
from simharness.systems.swim.checks import swim_peers
from simharness.systems.swim.config import SYNC_INTERVALS

_BARE_BYTES: Final = 330
"""A Ping or Ack is shorter without an update, a name or metadata, and longer with one."""
_MAX_BACKOFF: Final = 8


class _Node:
    """One process of a node, as its events show it. Each subclass judges one group of rules."""

    def __init__(self, run: Trace, peer: PeerDecl, *, is_first: bool) -> None:
        self.id, self.config, self.tick_ns = peer.id, peer.kind_config, run.scenario.tick_period_ns(peer)
        known = swim_peers(run.scenario) if peer.initial_state == "alive" else {}
        self.states = {other: "Alive" for other in known if other != peer.id}
        self.is_first = is_first
        self.instant: list[Event] = []
        """The node's events at the time of the current one, later ones included."""
        has_late_acks = any(isinstance(fault, mutations.PeerPause) for fault in run.scenario.mutations)
        self.backoff = _MAX_BACKOFF if has_late_acks else 1
        """The highest factor by which late Acks can stretch the node's timers."""
        self.judged = 0
        self.pause()

    def pause(self) -> None:
        """Forget all open timers. Ticks stop during a pause, so their end is not known."""

    def allows(self, line: Event) -> bool:
        """Follow an event of the node, and return whether it keeps the rules. `states` has the opinions from before it."""
        raise NotImplementedError

    def living(self, but: str = "") -> list[str]:
        """Return the members that the node does not hold Dead."""
        return [peer for peer, state in self.states.items() if state != "Dead" and peer != but]

    def peers_now(self, kind: str, message: str) -> list[str]:
        """Return the peers of the `MessageSent` or `MessageReceived` events of this instant for one kind of message."""
        return [line.event["peer"] for line in self.instant if line.kind == kind and _message(line) == message]


def _message(line: Event) -> str:
    """Return the kind of message that an event sends or receives; empty for other events."""
    return str(line.event.get("message_kind", "")).rpartition("::")[2]


def _host(line: Event) -> str | None:
    return line.event["from"] if line.kind == "SendFailed" else line.host


def _judge(run: Trace, node_class: type[_Node]) -> CheckResult:
    peers = swim_peers(run.scenario)
    nodes = {host: node_class(run, peer, is_first=True) for host, peer in peers.items()}
    judged, broken = 0, []
    own = (line for line in run.events if _host(line) in peers or line.kind == "Mutation")
    for (_, host), lines in groupby(own, lambda line: (line.at_ns, _host(line))):
        if host is not None:
            node = nodes[host]
            node.instant = list(lines)
            for line in node.instant:
                if not node.allows(line):
                    broken.append(line)
                if line.kind == "SwimTransition":
                    node.states[line.event["peer"]] = line.event["to"]
            continue
        for mutation in (line.event["mutation"] for line in lines):
            if mutation["kind"] == "peer_resurrect" and not mutation.get("preserve_state"):
                judged += nodes[mutation["peer"]].judged
                nodes[mutation["peer"]] = node_class(run, peers[mutation["peer"]], is_first=False)
            elif mutation["kind"] in ("peer_kill", "peer_pause"):
                nodes[mutation["peer"]].pause()
    return CheckResult(judged + sum(node.judged for node in nodes.values()), broken)


class _Probes(_Node):
    """Events do not say which probe a nack is for. So the health score of Lifeguard is known only as a range."""

    def __init__(self, run: Trace, peer: PeerDecl, *, is_first: bool) -> None:
        self._began: dict[int, tuple[int, int]] = {}  # by sequence: the earliest and latest start of the phase
        self._end_ns = run.scenario.duration_ns
        super().__init__(run, peer, is_first=is_first)
        self._scores = 0, 0
        self._relays = self._nacks = 0

    def pause(self) -> None:
        self._began = dict.fromkeys(self._began, (0, self._end_ns))

    def allows(self, line: Event) -> bool:
        event = line.event
        if line.kind == "SwimProbeSent" and event["probe_kind"] == "direct":
            # After a failed send the time of a probe starts at the next tick.
            slack_ns = self.tick_ns * any(other.kind == "SendFailed" for other in self.instant)
            self._began[event["sequence"]] = line.at_ns, line.at_ns + slack_ns
        elif line.kind == "SwimProbeTimedOut":
            return self._allows_timeout(line)
        elif line.kind == "SwimProbeAcked":
            self._add(-1, -1)
        elif line.kind == "SwimIncarnationBumped":
            self._add(1, 1)
        elif line.kind == "MessageReceived" and _message(line) == "IndirectNack":
            self._nacks += 1
        return line.kind not in ("SwimProbeSent", "SwimProbeAcked") or event["probe_kind"] in ("direct", "indirect")

    def _allows_timeout(self, line: Event) -> bool:
        event = line.event
        self.judged += 1
        budget_ns = event["budget_ticks"] * self.tick_ns
        earliest_ns, latest_ns = self._began.get(event["sequence"], (self._end_ns, 0))
        factor, rest = divmod(budget_ns, self.config["probe_timeout_ns"])
        is_on_time = earliest_ns <= line.at_ns - budget_ns <= latest_ns
        is_on_time &= not rest and self._scores[0] <= factor - 1 <= max(self._scores[1], self.backoff - 1)
        if self.backoff == 1:
            self._scores = factor - 1, factor - 1
        if event["probe_kind"] == "indirect":
            self._add(max(0, (self._relays or 1) - self._nacks), self._relays or 1)
            return bool(is_on_time)
        self._began[event["sequence"]] = line.at_ns, line.at_ns
        others = self.living(but=event["target"])
        self._relays, self._nacks = min(self.config["indirect_ping_fanout"], len(others)), 0
        asked = [
            other
            for other in self.instant
            if other.kind == "SwimProbeSent" and other.event["sequence"] == event["sequence"]
        ]
        relays = self.peers_now("MessageSent", "PingReq")[: self._relays]
        is_spread = len(asked) == self._relays == len([peer for peer in others if peer in relays])
        return is_on_time and is_spread and event["probe_kind"] == "direct"

    def _add(self, low: int, high: int) -> None:
        top = self.config["lifeguard"]["max_health_score"] if "lifeguard" in self.config else 0
        self._scores = max(0, min(top, self._scores[0] + low)), max(0, min(top, self._scores[1] + high))


@check(safety=True)
def probes_keep_their_time(run: Trace) -> CheckResult:
    """Each phase of a probe lasts one probe timeout. The second asks `indirect_ping_fanout` different living members, or all.

    With Lifeguard the timeout is multiplied by the health score plus one. An answered probe lowers the score. A refutation raises
    it, and so does each silent relay of a failed probe.
    """
    return _judge(run, _Probes)


class _Doubt(NamedTuple):
    """A suspicion after the node's own failed probe."""

    since_ns: int
    was_cut_off: bool = False


class _Suspicions(_Node):
    def __init__(self, run: Trace, peer: PeerDecl, *, is_first: bool) -> None:
        super().__init__(run, peer, is_first=is_first)
        self._interval_ns: int = self.config["probe_interval_ns"]
        self._timeout_ns: int = self.config["probe_timeout_ns"]
        self._suspicion_ns: int = self.config["suspicion_timeout_ns"]
        self._heard_ns: dict[str, int] = {}
        self._answered_ns: dict[str, int] = {}
        self._unanswered: dict[str, list[int]] = {}  # when each peer was pinged since its last answer
        self._relayed_ns: dict[str, list[int]] = {}
        self._has_gossip = False

    def pause(self) -> None:
        self._doubts: dict[str, _Doubt] = {}

    def allows(self, line: Event) -> bool:
        event = line.event
        for peer, doubt in list(self._doubts.items()):
            asked_ns = max(doubt.since_ns, *self._unanswered.get(peer, ())[-1:], 0)
            if line.at_ns - asked_ns > max(self._interval_ns * self.backoff, self._timeout_ns):
                del self._doubts[peer]
                return False
            if line.at_ns - max(doubt.since_ns, *self._answered_ns.values(), 0) > self._interval_ns + self._timeout_ns:
                self._doubts[peer] = doubt._replace(was_cut_off=True)
        if line.kind == "MessageReceived":
            self._heard_ns[event["peer"]] = line.at_ns
            self._has_gossip |= _message(line) == "JoinResponse"
            if _message(line) in ("Ack", "IndirectAck"):
                self._answered_ns[event["peer"]], self._unanswered[event["peer"]] = line.at_ns, []
                self._doubts.pop(event["peer"], None)
        elif line.kind == "SwimProbeSent":
            pings = self._unanswered if event["probe_kind"] == "direct" else self._relayed_ns
            pings.setdefault(event["target"], []).append(line.at_ns)
        self._has_gossip |= line.kind == "GossipReceived"
        return line.kind != "SwimTransition" or self._allows_change(line)

    def _allows_change(self, line: Event) -> bool:
        event, peer = line.event, line.event["peer"]
        doubt = self._doubts.pop(peer, None)
        self.judged += 1
        if event["reason"] == "probe-timeout":
            self._doubts[peer] = _Doubt(line.at_ns)
        elif event["reason"] == "suspicion-timeout":
            return doubt is None or self._allows_death(peer, doubt, line.at_ns)
        elif event["from"] in ("Alive", "Suspect") and event["to"] == "Dead":
            last_calls = [at_ns for at_ns in self._unanswered.get(peer, ()) if at_ns <= line.at_ns - self._timeout_ns]
            return len(last_calls) > 1 or self._heard_ns.get(peer) == line.at_ns  # a peer may say that it leaves
        elif (event["from"], event["to"]) == ("Alive", "Suspect") and peer in self._answered_ns:
            has_failed = any(other.kind == "SwimProbeTimedOut" for other in self.instant)
            is_old = line.at_ns - self._answered_ns[peer] >= self._suspicion_ns - self.tick_ns
            return has_failed or is_old or self._answered_ns[peer] == line.at_ns
        return True

    def _allows_death(self, peer: str, doubt: _Doubt, at_ns: int) -> bool:
        lifeguard, timeout_ns = self.config.get("lifeguard"), self._timeout_ns
        shortest_ns = longest_ns = self._suspicion_ns
        if lifeguard:
            longest_ns *= lifeguard["max_suspicion_factor"]
            if not self._has_gossip and lifeguard["confirmations"] and self.living(but=peer):
                shortest_ns = longest_ns
        longest_ns = max(longest_ns, self._suspicion_ns * self.backoff)
        last_calls_ns = [at_ns - timeout_ns]
        pings = [ping_ns for ping_ns in self._unanswered.get(peer, ()) if ping_ns > doubt.since_ns]
        if self.backoff > 1:  # a late Ack of another peer can lengthen the suspicion after its last call
            relayed = [ping_ns for ping_ns in pings if ping_ns in self._relayed_ns.get(peer, ())]
            if relayed and relayed[-1] < last_calls_ns[0] and (self.living(but=peer) or last_calls_ns[0] not in pings):
                last_calls_ns = relayed[-1:]
        if doubt.was_cut_off or self._heard_ns.get(peer, -at_ns) >= doubt.since_ns - 2 * timeout_ns - self.tick_ns:
            longest_ns += self._suspicion_ns + 2 * timeout_ns  # it is postponed, and the last calls are repeated
        elif shortest_ns == longest_ns:
            last_calls_ns.append(at_ns - 3 * timeout_ns // 2 - -(3 * timeout_ns // 2) % self.tick_ns)
            # Besides one Ping in each interval and the last calls, failed sends cause one probe after another.
            if len(pings) > longest_ns // self._interval_ns + longest_ns // (2 * timeout_ns) + 3:
                return False
        was_asked = all(call_ns in pings for call_ns in last_calls_ns)
        was_relayed = last_calls_ns[0] in self._relayed_ns.get(peer, ()) or not self.living(but=peer)
        return shortest_ns <= at_ns - doubt.since_ns <= longest_ns and was_asked and was_relayed


@check(safety=True)
def suspicions_keep_their_time(run: Trace) -> CheckResult:
    """A node pings a suspect in every probe interval, and twice before it declares it Dead, the last time also through relays.

    The suspicion lasts exactly the suspicion timeout, unless the node was cut off or has heard the peer. With Lifeguard it lasts up
    to `max_suspicion_factor` times as long, and that long if no other node can have confirmed it. A node believes a rumour of a
    death only after two Pings without an answer. It believes no rumour of a suspicion against a peer that answered recently.
    """
    return _judge(run, _Suspicions)


class _Rounds(_Node):
    def __init__(self, run: Trace, peer: PeerDecl, *, is_first: bool) -> None:
        super().__init__(run, peer, is_first=is_first)
        self._period_ns = SYNC_INTERVALS * self.config["probe_interval_ns"]
        is_starting = peer.initial_state == "joining" or not self.is_first
        self._delay_ns = self.config["probe_interval_ns"] if is_starting else self._period_ns
        self._earliest_ns = self.config["join_at_ns"] if is_starting else self._period_ns - self.tick_ns
        self._round_ns = -1

    def pause(self) -> None:
        self._due_ns: int | None = None

    def allows(self, line: Event) -> bool:
        if not self.living() and not self.config["seeds"]:  # a round has no receiver then
            self._due_ns = None
        is_request = line.kind == "MessageSent" and _message(line) == "JoinRequest"
        if not is_request or line.at_ns == self._round_ns or self._is_reply(line):
            return True
        self.judged += 1
        due_ns, self._round_ns, self._due_ns = self._due_ns, line.at_ns, line.at_ns + self._delay_ns
        if due_ns is None and self.judged > 1:  # rounds may have passed unseen, so the delay is not known
            self._due_ns = self._due_ns if self._delay_ns == self._period_ns else None
        self._delay_ns = min(2 * self._delay_ns, self._period_ns)
        return line.at_ns >= self._earliest_ns and due_ns in (None, line.at_ns)

    def _is_reply(self, line: Event) -> bool:
        return line.event["peer"] in self.peers_now("MessageSent", "JoinResponse")


@check(safety=True)
def rounds_keep_their_time(run: Trace) -> CheckResult:
    """A node begins a round of anti-entropy every ten probe intervals. After a join or restart the delay doubles from one on."""
    return _judge(run, _Rounds)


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
    """In the last ten probe intervals each member sends the other members ten Pings and one digest, and only answers besides.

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
        if (counts["Ping"], counts["JoinRequest"]) != (SYNC_INTERVALS, 1):
            broken.append(_last_event(run, host))
    return CheckResult(len(sent), broken)
