"""The assertions' model of a cluster: its members, which of them run and are connected, and the view of each observer.

The facts about members come from the scenario alone. No code of a host kind runs, so a bundle can be judged without it (ruling B8).

The views come from snapshots and the `SwimTransition` events between them. They are exact at the end of every instant. If a
transition and a snapshot have the same time, the transition wins, because a bundle does not keep their order. That is safe: if the
transition came first, the snapshot agrees with it; if it came second, it is newer.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

import msgspec

from simharness import Scenario
from simharness.extension import EvidenceRef, Handler, Payload, SnapshotView, Subscription, recorded_mutation

UNKNOWN: Final = SnapshotView.UNKNOWN
ALIVE: Final = "Alive"
SUSPECT: Final = "Suspect"
DEAD: Final = "Dead"


class MemberFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one declared peer that assertions use."""

    id: str
    kind: str
    membership: str
    """Peers with the same value share a membership: the host kind, or `swim` for a stage that embeds a SWIM node (ruling S2)."""
    tick_period_ns: int
    suspicion_timeout_ns: int | None
    """None for a peer that runs no failure detector."""
    initial_incarnation: int


class Cluster:
    """The declared peers of a scenario."""

    def __init__(self, scenario: Scenario) -> None:
        self.members = tuple(
            _member(peer.id, peer.kind, scenario.tick_period_ns(peer), peer.kind_config) for peer in scenario.peers
        )

    def member(self, peer: str) -> MemberFacts | None:
        """Return the declared peer of that id."""
        return next((member for member in self.members if member.id == peer), None)


def _member(peer: str, kind: str, tick_period_ns: int, config: Mapping[str, Any]) -> MemberFacts:
    node = config.get("node", config)
    return MemberFacts(
        id=peer,
        kind=kind,
        membership="swim" if "node" in config else kind,
        tick_period_ns=tick_period_ns,
        suspicion_timeout_ns=node.get("suspicion_timeout_ns"),
        initial_incarnation=node.get("initial_incarnation", 0),
    )


def single_peer(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the mistake of an assertion about several peers that names only one: it would always hold (ruling L23)."""
    if len(values.get("peers", ())) == 1:
        yield "peers", "names one peer; what peers hold of each other needs at least two"


Change = Literal["killed", "halted", "resumed", "rebuilt"]


class Lives:
    """Follows `peer_kill`, `peer_resurrect`, the halt of a stage, and partitions.

    A second kill changes nothing; neither does the resurrection of a running peer. A stage is always rebuilt, and a stage that
    halted by itself can be rebuilt too. A halted stage still gives snapshots (ruling E12), but they show its state at the halt. It
    therefore does not count as an observer.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._stages = {member.id: member.kind == "stage" for member in cluster.members}
        self._dead: dict[str, bool] = {}
        self._halted: dict[str, bool] = {}
        self._memberships = {member.id: member.membership for member in cluster.members}
        self._partitions: list[Payload] = []

    def subscriptions(self, handler: Handler) -> tuple[Subscription, ...]:
        """Return the subscriptions of `handler`, which must pass each event to `follow`."""
        return Subscription("Mutation", "", "", handler), Subscription("stage_lifecycle", "", "", handler)

    def alive(self, peer: str) -> bool:
        """Tell whether `peer` is up: neither killed nor halted."""
        return peer not in self._dead and peer not in self._halted

    def connected_to(self, peer: str) -> dict[str, bool]:
        """Return `peer` and the live peers that reach it, directly or through other live members of its cluster."""
        reached, waiting = {peer: True}, [peer]
        while waiting:
            current = waiting.pop()
            for other, membership in self._memberships.items():
                if other not in reached and self.alive(other) and not self._separated(current, other):
                    reached[other] = True
                    if membership == self._memberships.get(peer):
                        waiting.append(other)
        return reached

    def _separated(self, first: str, other: str) -> bool:
        return any(
            (first in cut["peers_a"] and other in cut["peers_b"])
            or (first in cut["peers_b"] and other in cut["peers_a"])
            for cut in self._partitions
        )

    def follow(self, host: str | None, event: Payload) -> tuple[str, Change] | None:
        """Apply one subscribed event; return which peer it changed, and how."""
        if host is not None and event.get("to") == "Halted":
            self._halted[host] = True
            return host, "halted"
        mutation = recorded_mutation(event)
        if mutation.get("kind") == "partition":
            self._partitions.append(mutation)
        if mutation.get("kind") == "heal":
            self._partitions.clear()
        peer = str(mutation.get("peer"))
        if mutation.get("kind") == "peer_kill" and peer not in self._dead:
            self._dead[peer] = True
            return peer, "killed"
        if mutation.get("kind") == "peer_resurrect" and (peer in self._dead or peer in self._halted):
            self._dead.pop(peer, None)
            self._halted.pop(peer, None)
            same = mutation.get("preserve_state") is True and not self._stages.get(peer, False)
            return peer, "resumed" if same else "rebuilt"
        return None


class Held(NamedTuple):
    """A state and the record that shows it."""

    state: str
    shown: EvidenceRef


class Views:
    """The states that all observers hold for `subjects`. A rebuilt peer starts without a view; a dead one has none."""

    def __init__(self, subjects: tuple[str, ...], cluster: Cluster) -> None:
        self._subjects = subjects
        self.lives = Lives(cluster)
        self._held: dict[str, dict[str, Held]] = {}
        self._snapshots: dict[str, EvidenceRef] = {}

    def alive(self, observer: str) -> bool:
        """Tell whether `observer` is up."""
        return self.lives.alive(observer)

    def complete(self, observer: str) -> bool:
        """Tell whether the whole view of `observer` is known: it is up and has given a snapshot since its last rebuild."""
        return self.alive(observer) and observer in self._snapshots

    def of(self, observer: str, subject: str) -> Held | None:
        """Return the state that `observer` holds and the record that shows it, or None if that is not known."""
        if not self.alive(observer):
            return None
        held = self._held.get(observer, {}).get(subject)
        if held is None and observer in self._snapshots:
            return Held(UNKNOWN, self._snapshots[observer])
        return held

    def on_life(self, host: str | None, event: Payload) -> tuple[str, Change] | None:
        """Follow a kill or a resurrection."""
        change = self.lives.follow(host, event)
        if change is not None and change[1] == "rebuilt":
            self._held.pop(change[0], None)
            self._snapshots.pop(change[0], None)
        return change

    def on_transition(self, at_ns: int, observer: str, event: Payload, key: int) -> None:
        """Follow a transition in the view of `observer`."""
        self._held.setdefault(observer, {})[event["peer"]] = Held(str(event.get("to")), EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, observer: str, shown: SnapshotView, key: int) -> None:
        """Follow a snapshot of `observer`."""
        mark = self._snapshots[observer] = EvidenceRef(at_ns, observer, key)
        newer = {
            subject: held
            for subject, held in self._held.get(observer, {}).items()
            if held.shown.at_ns == at_ns and not held.shown.host
        }
        states = shown.states
        self._held[observer] = {
            subject: Held(states[subject], mark) for subject in self._subjects if subject in states
        } | newer
