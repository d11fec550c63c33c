"""`worker_alive_throughout` and `name_resolves_within`: stages and their names."""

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


class WorkerAliveThroughout(SafetyAssertion, frozen=True, kw_only=True, tag="worker_alive_throughout"):
    """The stage `peer` is Running in the whole window, both ends included."""

    peer: str
    window_start_ns: int
    window_end_ns: int

    @staticmethod
    def each_peer(*, kind: str = "stage", from_ms: int = 0, until_ms: int | None = None) -> AssertionTemplate:
        """One for each stage, over a window of the run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            start, end = facts.window(from_ms, until_ms)
            for peer in facts.peers(kind):
                yield WorkerAliveThroughout(peer=peer, window_start_ns=start, window_end_ns=end)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _WorkerAliveThroughoutChecker(self)


class NameResolvesWithin(SafetyAssertion, frozen=True, kw_only=True, tag="name_resolves_within"):
    """Each of `observers` shows `name` in a snapshot of [from, from + within]."""

    name: str
    observers: tuple[str, ...]
    within_ns: int
    from_ns: int

    @staticmethod
    def everywhere(*, name: str, within_ms: int, from_ms: int = 0, kind: str | None = None) -> AssertionTemplate:
        """Every peer of the kind shows the name in time."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            yield NameResolvesWithin(
                name=name,
                observers=facts.peers(kind),
                within_ns=within_ms * NS_PER_MS,
                from_ns=from_ms * NS_PER_MS,
            )

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _NameResolvesWithinChecker(self)


class _WorkerAliveThroughoutChecker(Checker):
    """Fails at a halt or a kill in the window, both ends included, or if the stage is down at its start.

    A killed process cannot record that it halts, so its `peer_kill` counts as the halt (ruling E14). The time before the first
    start of the stage is not a violation. The outcome is Inconclusive if the stage has not started by the end of the window.
    """

    def __init__(self, assertion: WorkerAliveThroughout) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._start_ns, self._end_ns = assertion.window_start_ns, assertion.window_end_ns
        self._ran = False
        self._dead = False
        self._down: EvidenceRef | None = None
        """The halt or kill after which the stage has not run again; None while it runs."""
        self.wake(self._start_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the stage's lifecycle, kills and resurrections."""
        return (
            Subscription("stage_lifecycle", "host_id", self._peer, self.on_lifecycle),
            Subscription("Mutation", "", "", self.on_mutation),
        )

    def on_lifecycle(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Follow the lifecycle."""
        if event.get("to") == "Running":
            self._ran, self._down = True, None
        elif event.get("to") == "Halted":
            self._halt(EvidenceRef(at_ns, "", key))

    def on_mutation(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Follow kills. Killing a dead peer changes nothing (ruling E8)."""
        mutation = recorded_mutation(event)
        if mutation.get("peer") != self._peer:
            return
        if mutation.get("kind") == "peer_kill" and not self._dead:
            self._dead = True
            self._halt(EvidenceRef(at_ns, "", key))
        elif mutation.get("kind") == "peer_resurrect":
            self._dead = False

    def on_passed(self, at_ns: int) -> None:
        """Check whether the stage is up at the start of the window; decide the outcome at its end."""
        if at_ns == self._start_ns:
            if self._down is not None:
                self.conclude("Fail", self._down)
            elif self._start_ns < self._end_ns:
                self.wake(self._end_ns)
        if at_ns == self._end_ns and self.outcome is None:
            self.conclude("Pass" if self._ran else "Inconclusive")

    def _halt(self, mark: EvidenceRef) -> None:
        if self._start_ns <= mark.at_ns <= self._end_ns:
            self.violated(mark)
        elif self._ran and self._down is None:
            self._down = mark


class _NameResolvesWithinChecker(Checker):
    """Passes when every observer has shown the name in a snapshot of the window. Else decided at the end of the window.

    Snapshots from before and after a restart of an observer count (ruling V5). An observer without a snapshot has not resolved the
    name. The outcome is Inconclusive only if no observer gave a snapshot.
    """

    def __init__(self, assertion: NameResolvesWithin) -> None:
        super().__init__()
        self._name, self._observers = assertion.name, assertion.observers
        self._from_ns, self._deadline_ns = assertion.from_ns, assertion.from_ns + assertion.within_ns
        self._resolved: dict[str, EvidenceRef] = {}
        self._asked: dict[str, EvidenceRef] = {}
        self.wake(self._deadline_ns)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self._observers

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Look for the name."""
        if not self._from_ns <= at_ns <= self._deadline_ns or self.outcome is not None:
            return
        mark = self._asked[host] = EvidenceRef(at_ns, host, key)
        registry = shown.body.get("name_registry")
        if host not in self._resolved and isinstance(registry, dict) and self._name in registry:
            self._resolved[host] = mark
            if len(self._resolved) == len(self._observers):
                self.conclude("Pass", *sorted(self._resolved.values()))

    def on_passed(self, _at_ns: int) -> None:
        """Decide the outcome: an observer did not resolve the name, or there was no snapshot."""
        missing = [observer for observer in self._observers if observer not in self._resolved]
        asked = [self._asked[observer] for observer in missing if observer in self._asked]
        if not self._asked:
            self.conclude("Inconclusive")
        else:
            # An observer without a snapshot has no record to cite. The evidence is then a snapshot of another observer.
            self.conclude("Fail", min(asked or self._asked.values()))
