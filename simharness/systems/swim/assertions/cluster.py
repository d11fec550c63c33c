"""Reconstruct the state of a SWIM cluster from a run's records, for the checkers in this package.

- `Cluster` has the fixed facts about each peer, taken from the scenario.
- `ClusterStatus` tracks what is really the case: which peers are up, and which are partitioned.
- `Views` tracks what each peer (the *observer*) believes about other peers (the *subjects*).

A *reporter* is a peer of any kind other than the bundled `swim` and `stage`. Its view starts empty
and follows its events (see `events.py`). The bundled kinds show their whole view only in snapshots.
A *stage* is a pipeline worker that may embed a SWIM node, and that halts when its worker exits.
Nothing here calls the hosts' code, so a saved run can be checked without that code.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

import msgspec

from simharness import Scenario
from simharness.extension import (
    Checker,
    EvidenceRef,
    Handler,
    MissedUpdate,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
    recorded_mutation,
    whole_stream,
)
from simharness.systems.swim.assertions.events import (
    ADD_SNAPSHOTS,
    CHECK_WHILE_UP,
    RECORD_IT,
    TRANSITION,
    UNKNOWN,
    MissingInput,
    ReportedEvents,
)

_BUNDLED_KINDS: Final = ("swim", "stage")
_PROCESS_KINDS: Final = ("program", "executable")
EXIT_EVENTS: Final = ("ProgramEnded", "HostHalted")
"""The events of a process that has exited, and of any other reporter that has returned `Halt`."""


class MemberFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one declared peer that assertions use."""

    id: str
    kind: str
    membership: str
    """Peers with the same value form one cluster. It is the host kind, or `swim` for a stage that embeds a SWIM node."""
    tick_period_ns: int
    suspicion_timeout_ns: int | None
    """None if the peer's configuration has no such setting."""
    initial_incarnation: int


class Cluster:
    """The declared peers of a scenario."""

    def __init__(self, scenario: Scenario) -> None:
        self.members = tuple(
            _member_facts(peer.id, peer.kind, scenario.tick_period_ns(peer), peer.kind_config)
            for peer in scenario.peers
        )
        self.peer_ids = tuple(member.id for member in self.members)
        self.reporters = tuple(member.id for member in self.members if member.kind not in _BUNDLED_KINDS)
        self.processes = tuple(member.id for member in self.members if member.kind in _PROCESS_KINDS)

    def member(self, peer: str) -> MemberFacts | None:
        """Return the facts about `peer`, or None if the scenario does not declare it."""
        return next((member for member in self.members if member.id == peer), None)


def _member_facts(peer: str, kind: str, tick_period_ns: int, config: Mapping[str, Any]) -> MemberFacts:
    embeds_node = kind == "stage" and "node" in config
    node = config["node"] if embeds_node else config
    timeout_ns = node.get("suspicion_timeout_ns")
    if kind not in _BUNDLED_KINDS and not (isinstance(timeout_ns, int) and timeout_ns > 0):
        timeout_ns = None  # A reporter's settings may have any type and meaning.
    return MemberFacts(
        id=peer,
        kind=kind,
        membership="swim" if embeds_node else kind,
        tick_period_ns=tick_period_ns,
        suspicion_timeout_ns=timeout_ns,
        initial_incarnation=node.get("initial_incarnation", 0),
    )


class AboutEachOther(SafetyAssertion, frozen=True, kw_only=True):
    """The family of assertions about what `peers` hold of each other, which need at least two peers."""

    if TYPE_CHECKING:
        peers: tuple[str, ...]

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a single peer."""
        del complete
        if len(set(values.get("peers", ()))) == 1:
            yield "peers", "names one peer; what peers hold of each other needs at least two"

    def why_it_cannot_fail(self) -> str:
        """Find too few peers."""
        return why_too_few(self.peers) or super().why_it_cannot_fail()


def why_too_few(peers: Iterable[str]) -> str:
    """Return why a claim about what `peers` hold of each other cannot fail, or an empty string."""
    return "" if len(set(peers)) > 1 else "it has fewer than two peers"


class StatusChange(NamedTuple):
    """A peer went down or came back. A `resumed` peer keeps its state, whereas a `rebuilt` peer starts afresh."""

    peer: str
    kind: Literal["killed", "halted", "resumed", "rebuilt"]


class ClusterStatus:
    """Tracks which peers are up and which partitions are active.

    A checker registers `subscriptions()` and passes each of those events to `apply`, in order.
    A halted stage counts as down: it still has snapshots, but they are frozen at the halt.
    So does a process that has exited, and any other host that has returned `Halt`.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._stages = [member.id for member in cluster.members if member.kind == "stage"]
        self._processes = cluster.processes
        self._reporters = cluster.reporters
        self._memberships = {member.id: member.membership for member in cluster.members}
        # A peer can be in both sets. A resurrection removes it from both.
        self._killed: set[str] = set()
        self._halted: set[str] = set()
        # The reporters whose process a fault has ended. Unlike a host that halts by itself, they lose their state.
        self._ended: set[str] = set()
        # The `partition` faults since the last `heal`.
        self._partitions: list[Payload] = []

    def subscriptions(self, handler: Handler) -> tuple[Subscription, ...]:
        """Subscribe `handler` to all faults, halts and exits. It must pass them to `apply`."""
        return tuple(Subscription(kind, "", "", handler) for kind in ("Mutation", "stage_lifecycle", *EXIT_EVENTS))

    def is_up(self, peer: str) -> bool:
        """Return whether `peer` is neither killed nor halted."""
        return peer not in self._killed and peer not in self._halted

    def connected_to(self, peer: str, reported_members: Container[str]) -> set[str]:
        """Return `peer` and the live peers that reach it, directly or through other live members of its cluster."""
        reached = {peer}
        to_visit = [peer]
        while to_visit:
            current = to_visit.pop()
            for other, membership in self._memberships.items():
                if other not in reached and self.is_up(other) and not self._are_partitioned(current, other):
                    reached.add(other)
                    is_bundled_member = other not in self._reporters and membership == self._memberships.get(peer)
                    if is_bundled_member or other in reported_members:
                        to_visit.append(other)
        return reached

    def _are_partitioned(self, first: str, second: str) -> bool:
        for partition in self._partitions:
            if first in partition["peers_a"] and second in partition["peers_b"]:
                return True
            if first in partition["peers_b"] and second in partition["peers_a"]:
                return True
        return False

    def apply(self, host: str | None, event: Payload) -> StatusChange | None:
        """Apply a subscribed event, and return the change to a peer's status, if there is one."""
        if host is not None and (event.get("to") == "Halted" or event["kind"] in EXIT_EVENTS):
            self._halted.add(host)
            return StatusChange(host, "halted")

        mutation = recorded_mutation(event)
        peer = str(mutation.get("peer"))
        # Like the engine, ignore a second kill and the resurrection of a running peer.
        match mutation.get("kind"):
            case "partition":
                self._partitions.append(mutation)
            case "heal":
                self._partitions.clear()
            case "peer_kill" if peer not in self._killed:
                self._killed.add(peer)
                return StatusChange(peer, "killed")
            case "process_exit" | "process_signal" | "worker_exit" if (
                peer in self._reporters and peer not in self._processes
            ):
                # A host need not return `Halt` in response, so the fault stands in for its exit.
                self._ended.add(peer)
                self._halted.add(peer)
                return StatusChange(peer, "halted")
            case "peer_resurrect" if not self.is_up(peer):
                must_rebuild = peer in self._stages or peer in self._processes or peer in self._ended
                keeps_state = mutation.get("preserve_state") is True and not must_rebuild
                self._ended.discard(peer)
                self._killed.discard(peer)
                self._halted.discard(peer)
                return StatusChange(peer, "resumed" if keeps_state else "rebuilt")
        return None


class Belief(NamedTuple):
    """The state that an observer holds for a subject, and the snapshot or transition that shows it."""

    state: str
    evidence: EvidenceRef


def describe_belief(observer: str, subject: str, state: str) -> str:
    """Describe an entry of a view, for the note of a verdict."""
    return f"{observer} has no entry for {subject}" if state == UNKNOWN else f"{observer} holds {subject} {state}"


class Views:
    """Tracks each observer's beliefs about `subjects`, from snapshots and `SwimTransition` events.

    A checker registers `subscriptions`, and forwards its records to the `on_...` methods. The beliefs
    are exact only at the end of an instant, so query them from `Checker.on_passed`.
    """

    def __init__(self, subjects: tuple[str, ...], cluster: Cluster) -> None:
        self._subjects = subjects
        self.status = ClusterStatus(cluster)
        self.reported = ReportedEvents(cluster.reporters, cluster.peer_ids)
        self.reporters = cluster.reporters
        # Both are keyed by observer, and hold nothing from before the observer's last rebuild.
        self._beliefs: dict[str, dict[str, Belief]] = {}
        self._view_evidence: dict[str, EvidenceRef] = {}
        """The latest record that determines the whole view: a snapshot, or a reporter's transition or restart."""

    def subscriptions(
        self, observers: Iterable[str], on_transition: Handler, on_status_event: Handler
    ) -> tuple[Subscription, ...]:
        """Subscribe a checker's handlers to the transitions of `observers`, and to changes of any peer's status."""
        transitions = (Subscription(TRANSITION, "host_id", observer, on_transition) for observer in observers)
        return (*self.reported.subscriptions(), *transitions, *self.status.subscriptions(on_status_event))

    def snapshot_hosts(self, observers: Iterable[str]) -> tuple[str, ...]:
        """Return the observers whose snapshots contain a view."""
        return tuple(observer for observer in observers if observer not in self.reporters)

    def is_complete(self, observer: str) -> bool:
        """Return whether `observer` is up and its whole view is known."""
        return self.status.is_up(observer) and observer in self._view_evidence

    def has_reported(self, reporter: str, subject: str) -> bool:
        """Return whether `reporter` has recorded a transition about `subject` since it was last rebuilt."""
        return subject in self._beliefs.get(reporter, {})

    def evidence_of(self, observer: str) -> EvidenceRef:
        """Return the latest record of a complete view."""
        return self._view_evidence[observer]

    def failure_evidence(self, at_ns: int, observers: Iterable[str], *records: EvidenceRef) -> tuple[EvidenceRef, ...]:
        """Return the evidence that the views of `observers`, as `records` show them, are wrong at `at_ns`.

        A report ends at the last evidence. A reporter's transition may be much older than the
        failure, so also cite the absence of a correction until `at_ns`.
        """
        if any(observer in self.reporters for observer in observers):
            return (*sorted(records), whole_stream(at_ns))
        return records

    def missed_update(self, observer: str, subject: str) -> MissedUpdate | None:
        """Describe a wrong belief that was never corrected, for `Checker.missed_update`.

        Return None for a bundled kind, because a snapshot does not say when a belief began.
        """
        if observer not in self.reporters:
            return None
        belief = self._beliefs.get(observer, {}).get(subject)
        return MissedUpdate(observer, subject, since_ns=None if belief is None else belief.evidence.at_ns)

    def describe_missing(self, observer: str) -> MissingInput:
        """Say why the view of `observer` is not known."""
        if not self.status.is_up(observer):
            return MissingInput(f"{observer} is down, so it has no view", CHECK_WHILE_UP)
        if observer in self.reporters:
            return MissingInput(
                f"{observer} recorded no `{TRANSITION}` event in time, so its view is unknown", RECORD_IT
            )
        return MissingInput(f"{observer} has no state snapshot for the time to check", ADD_SNAPSHOTS)

    def belief(self, observer: str, subject: str) -> Belief | None:
        """Return what `observer` believes about `subject`, or None if it is down or no record says.

        The state is `UNKNOWN` if the observer's whole view is known and has no entry for the subject.
        """
        if not self.status.is_up(observer):
            return None
        belief = self._beliefs.get(observer, {}).get(subject)
        if belief is None and observer in self._view_evidence:
            return Belief(UNKNOWN, self._view_evidence[observer])
        return belief

    def on_status_event(self, at_ns: int, host: str | None, event: Payload, key: int) -> StatusChange | None:
        """Call `ClusterStatus.apply`, and discard the view of a peer that was rebuilt."""
        change = self.status.apply(host, event)
        if change is not None and change.kind == "rebuilt":
            self._beliefs.pop(change.peer, None)
            had_view = self._view_evidence.pop(change.peer, None) is not None
            if had_view and change.peer in self.reporters:
                # This peer does report transitions, so silence from now on means an empty view.
                self._view_evidence[change.peer] = EvidenceRef(at_ns, "", key)
        return change

    def on_transition(self, at_ns: int, observer: str, event: Payload, key: int) -> None:
        """Update one of the observer's beliefs."""
        beliefs = self._beliefs.setdefault(observer, {})
        ref = EvidenceRef(at_ns, "", key)
        beliefs[str(event.get("peer"))] = Belief(str(event.get("to")), ref)
        if observer in self.reporters:
            self._view_evidence[observer] = ref

    def on_snapshot(self, at_ns: int, observer: str, snapshot: SnapshotView, key: int) -> None:
        """Replace the observer's beliefs with the contents of its snapshot."""
        ref = EvidenceRef(at_ns, observer, key)
        states = snapshot.states
        beliefs = {subject: Belief(states[subject], ref) for subject in self._subjects if subject in states}

        # A saved run does not order a snapshot and a transition of the same instant, so let the
        # transition win. If it came first, the snapshot agrees with it; otherwise it is newer.
        for subject, belief in self._beliefs.get(observer, {}).items():
            is_from_transition = not belief.evidence.host  # Only references to snapshots name a host.
            if is_from_transition and belief.evidence.at_ns == at_ns:
                beliefs[subject] = belief

        self._beliefs[observer] = beliefs
        self._view_evidence[observer] = ref


class ViewsChecker(Checker):
    """A checker that keeps `views` up to date with the states that `observers` hold for `subjects`."""

    def __init__(self, observers: tuple[str, ...], subjects: tuple[str, ...], cluster: Cluster) -> None:
        super().__init__()
        self.observers = observers
        self.views = Views(subjects, cluster)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to transitions recorded by the observers, kills and resurrections."""
        return self.views.subscriptions(self.observers, self.on_transition, self.on_status_event)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the snapshots of the observers."""
        return self.views.snapshot_hosts(self.observers)

    def on_status_event(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Update the views after a fault or a stage's halt."""
        self.views.on_status_event(at_ns, host, event, key)

    def on_transition(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Update the view of `host`."""
        if host is not None:
            self.views.on_transition(at_ns, host, event, key)

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Update the view of `host` from its snapshot."""
        self.views.on_snapshot(at_ns, host, snapshot, key)
