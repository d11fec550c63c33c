"""`self_incarnation_bounded`: a node refutes suspicions only so often."""

from collections.abc import Iterator

from simharness import Scenario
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
    int_field,
)
from simharness.systems.swim.assertions.cluster import Cluster


class SelfIncarnationBounded(SafetyAssertion, frozen=True, kw_only=True, tag="self_incarnation_bounded"):
    """The incarnation number of `peer` never exceeds `max_value`.

    Ruling V7 has the details.
    """

    peer: str
    max_value: int

    @staticmethod
    def each_peer(*, max_value: int, kind: str | None = None) -> AssertionTemplate:
        """One for each peer."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            for peer in facts.peers(kind):
                yield SelfIncarnationBounded(peer=peer, max_value=max_value)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        return _SelfIncarnationBoundedChecker(self, Cluster(scenario))


class _SelfIncarnationBoundedChecker(Checker):
    """Fails at the first incarnation above the bound, in a `SwimIncarnationBumped` event, a snapshot or the initial configuration.

    Inconclusive unless the peer has recorded an event or given a snapshot (ruling V7): a peer that never ran shows nothing.
    """

    def __init__(self, assertion: SelfIncarnationBounded, cluster: Cluster) -> None:
        super().__init__()
        self._peer, self._max = assertion.peer, assertion.max_value
        member = cluster.member(assertion.peer)
        self._starts_above = member is not None and member.initial_incarnation > self._max
        self._present_at_ns: int | None = None
        self._waiting = True

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the peer's bumps."""
        return (Subscription("SwimIncarnationBumped", "host_id", self._peer, self.on_bump),)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the peer's snapshots."""
        return (self._peer,)

    def awaited(self) -> str | None:
        """Wait for the peer's first record."""
        return self._peer if self._waiting else None

    def on_presence(self, mark: EvidenceRef) -> None:
        """Store the peer's first record, and compare the other records of that instant."""
        if self._present_at_ns is None:
            self._present_at_ns = mark.at_ns
            self.wake(mark.at_ns)
        if self._starts_above and mark.at_ns == self._present_at_ns:
            self.violated(mark)

    def on_passed(self, _at_ns: int) -> None:
        """Stop waiting."""
        self._waiting = False
        self.resubscribe()

    def on_bump(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Compare a bump with the bound."""
        if max(int_field(event, "from"), int_field(event, "to")) > self._max:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, host: str, shown: SnapshotView, key: int) -> None:
        """Compare a snapshot with the bound."""
        if int_field(shown.body, "self_incarnation") > self._max:
            self.violated(EvidenceRef(at_ns, host, key))

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Nothing above the bound was seen."""
        self.conclude("Inconclusive" if cut or self._present_at_ns is None else "Pass")
