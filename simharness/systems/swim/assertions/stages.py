"""Assertions that pipeline stages keep running, and that other peers can find them by name.

A *stage* is a host that runs one worker of a pipeline. It records a `stage_lifecycle` event when it
becomes Running or Halted. A stage that embeds a SWIM node also registers a name, which gossip
spreads to the `name_registry` in the other peers' state snapshots.
"""

from collections.abc import Iterator

from simharness import NS_PER_MS, Scenario
from simharness.extension import (
    Assertion,
    AssertionTemplate,
    Checker,
    EvidenceRef,
    Facts,
    Payload,
    SafetyAssertion,
    SnapshotView,
    Subscription,
    recorded_mutation,
)
from simharness.systems.swim.assertions.cluster import EXIT_EVENTS, Cluster
from simharness.systems.swim.assertions.events import ADD_SNAPSHOTS


class WorkerAliveThroughout(SafetyAssertion, frozen=True, kw_only=True, tag="worker_alive_throughout"):
    """The stage `peer` is Running in the whole window, both ends included.

    Example:
        >>> from simharness.systems.swim.assertions import WorkerAliveThroughout
        >>> assertions = (WorkerAliveThroughout.each_peer(),)
    """

    peer: str
    window_start_ns: int
    window_end_ns: int

    @staticmethod
    def each_peer(*, kind: str = "stage", from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """Return a template that asserts this for each stage, by default over the whole run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start_ns, end_ns = facts.window(from_ms, until_ms)
            for peer in facts.peers(kind):
                yield WorkerAliveThroughout(peer=peer, window_start_ns=start_ns, window_end_ns=end_ns)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _WorkerAliveThroughoutChecker(self, Cluster(scenario))


class NameResolvesWithin(SafetyAssertion, frozen=True, kw_only=True, tag="name_resolves_within"):
    """Each of `observers` shows `name` in a snapshot of [from, from + within].

    Example:
        >>> from simharness.systems.swim.assertions import NameResolvesWithin
        >>> assertions = (NameResolvesWithin.everywhere(name="stage-1", within_ms=10_000),)
    """

    name: str
    observers: tuple[str, ...]
    within_ns: int
    from_ns: int

    @staticmethod
    def everywhere(*, name: str, within_ms: int, from_ms: int = 0, kind: str | None = None) -> AssertionTemplate:
        """Return a template in which every peer of `kind` is an observer."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            yield NameResolvesWithin(
                name=name,
                observers=facts.peers(kind),
                within_ns=within_ms * NS_PER_MS,
                from_ns=from_ms * NS_PER_MS,
            )

        return AssertionTemplate(bind)

    def why_it_cannot_fail(self) -> str:
        """Find a lack of observers.

        :meta private:
        """
        return "" if self.observers else "it has no observers"

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _NameResolvesWithinChecker(self, Cluster(scenario))


class _WorkerAliveThroughoutChecker(Checker):
    """Fails at a halt or a kill in the window, both ends included, or if the stage is down at its start.

    A killed process cannot record that it halts, so the `peer_kill` fault counts as its halt. The time
    before the stage first starts is not a violation, but the verdict is Inconclusive if the stage
    has not started by the end of the window.
    """

    def __init__(self, assertion: WorkerAliveThroughout, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._start_ns = assertion.window_start_ns
        self._end_ns = assertion.window_end_ns
        self._is_bundled = assertion.peer not in cluster.reporters
        self._has_started = False
        self._is_killed = False
        self._down_since: EvidenceRef | None = None
        """The halt or kill that stopped the stage before the window. Cleared when the stage runs again."""
        self.wake(self._start_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the stage's lifecycle, kills and resurrections."""
        return (
            Subscription("stage_lifecycle", "host_id", self._peer, self.on_lifecycle),
            Subscription("Mutation", "", "", self.on_mutation),
            *(Subscription(kind, "host_id", self._peer, self.on_lifecycle) for kind in EXIT_EVENTS),
        )

    def on_lifecycle(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Note that the stage has started or halted."""
        if event.get("to") == "Running":
            self._has_started = True
            self._down_since = None
        elif event.get("to") == "Halted" or event["kind"] in EXIT_EVENTS:
            self._on_stop(EvidenceRef(at_ns, "", key))

    def on_mutation(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Treat a kill as a halt. Like the engine, ignore the kill of a peer that is already dead."""
        mutation = recorded_mutation(event)
        if mutation.get("peer") != self._peer:
            return
        if mutation.get("kind") == "peer_kill" and not self._is_killed:
            self._is_killed = True
            self._on_stop(EvidenceRef(at_ns, "", key))
        elif mutation.get("kind") == "peer_resurrect":
            self._is_killed = False

    def on_passed(self, at_ns: int) -> None:
        """Check whether the stage is up at the start of the window; decide the outcome at its end."""
        if at_ns == self._start_ns:
            if self._down_since is not None:
                self.conclude("Fail", self._down_since)
            elif self._start_ns < self._end_ns:
                self.wake(self._end_ns)
        if at_ns == self._end_ns and self.outcome is None:
            if self._has_started:
                self.conclude("Pass")
            else:
                self.inconclusive(
                    f"{self._peer} recorded no `stage_lifecycle` event to Running",
                    "Start the stage, or check a later time",
                )

    def _on_stop(self, ref: EvidenceRef) -> None:
        """Fail if the stage stops inside the window. Otherwise keep the record for the check at the window's start."""
        if not self._is_bundled and not self._has_started:
            return  # Nothing shows that this peer is a stage.
        if self._start_ns <= ref.at_ns <= self._end_ns:
            self.violated(ref)
        elif self._has_started and self._down_since is None:
            self._down_since = ref


class _NameResolvesWithinChecker(Checker):
    """Passes as soon as every observer has shown the name in a snapshot, and otherwise fails at the deadline.

    A snapshot counts even if its observer restarts later. An observer without a snapshot has not
    resolved the name, but the verdict is Inconclusive if no observer has a snapshot in the window.
    """

    def __init__(self, assertion: NameResolvesWithin, cluster: Cluster) -> None:
        super().__init__()
        self._name = assertion.name
        self._observers = assertion.observers
        # The bundled kinds are known to have a registry. Any other observer must show one.
        self._without_registry = {observer for observer in assertion.observers if observer in cluster.reporters}
        self._from_ns = assertion.from_ns
        self._deadline_ns = assertion.from_ns + assertion.within_ns
        # By observer, within the window: the first snapshot that has the name, and the latest snapshot.
        self._resolved: dict[str, EvidenceRef] = {}
        self._last_snapshot: dict[str, EvidenceRef] = {}
        self.wake(self._deadline_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self._observers

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Look for the name in the registry of `host`, and pass if this was the last observer without it."""
        if not self._from_ns <= at_ns <= self._deadline_ns or self.outcome is not None:
            return
        ref = EvidenceRef(at_ns, host, key)
        self._last_snapshot[host] = ref
        registry = snapshot.body.get("name_registry")
        if isinstance(registry, dict):
            self._without_registry.discard(host)
        if host not in self._resolved and isinstance(registry, dict) and self._name in registry:
            self._resolved[host] = ref
            if len(self._resolved) == len(self._observers):
                self.conclude("Pass", *sorted(self._resolved.values()))

    def on_passed(self, _at_ns: int) -> None:
        """Decide the verdict at the deadline, when some observer still has not shown the name."""
        if not self._last_snapshot:
            self.inconclusive("no observer has a state snapshot in the window", ADD_SNAPSHOTS)
            return
        if self._without_registry:
            self.inconclusive(
                f"{min(self._without_registry)} has no state snapshot with a `name_registry` in the window",
                "Choose observers whose snapshots have that field",
            )
            return
        evidence = [ref for observer, ref in self._last_snapshot.items() if observer not in self._resolved]
        if not evidence:
            # The failing observers have no snapshot to cite, so cite another observer's.
            evidence = list(self._last_snapshot.values())
        self.conclude("Fail", min(evidence))
