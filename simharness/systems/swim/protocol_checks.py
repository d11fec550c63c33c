"""The rules that a SWIM node keeps in every run, whatever its settings and the faults.

The checks of `checks.py` judge outcomes, and each holds only in some scenarios. These judge each step of each node, so a broken
rule fails at once, even if the cluster recovers from it. They need round trips below the probe timeout, and no slow peers.
"""

from collections import Counter
from itertools import groupby
from typing import Final

from simharness import CheckResult, Event, PeerDecl, Trace, check
from simharness.systems.swim.checks import swim_peers
from simharness.systems.swim.config import SYNC_INTERVALS

_BARE_BYTES: Final = 330
"""A Ping or Ack is shorter without an update, a name or metadata, and longer with one."""


class _Node:
    """One process of a node, as its events show it. Each subclass judges one group of rules."""

    def __init__(self, run: Trace, peer: PeerDecl, *, is_first: bool) -> None:
        self.id, self.config, self.tick_ns = peer.id, peer.kind_config, run.scenario.tick_period_ns(peer)
        known = swim_peers(run.scenario) if peer.initial_state == "alive" else {}
        self.states = {other: "Alive" for other in known if other != peer.id}
        self.is_first = is_first
        self.instant: list[Event] = []
        """The node's events at the time of the current one, later ones included."""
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
