"""The assertion `self_incarnation_bounded`, which limits a SWIM node's incarnation number.

A node raises ("bumps") its incarnation number to refute a claim that it is Suspect or Dead. A number
that keeps growing therefore shows that a running node is accused again and again.
"""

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
from simharness.systems.swim.assertions.events import INCARNATION_BUMPED, ReportedEvents


class SelfIncarnationBounded(SafetyAssertion, frozen=True, kw_only=True, tag="self_incarnation_bounded"):
    """The incarnation number of `peer` never exceeds `max_value`.

    The verdict is Inconclusive if the peer records no `SwimIncarnationBumped`. The bundled SWIM only
    needs to have run, because its initial number is in its configuration.

    Example:
        >>> from simharness.systems.swim.assertions import SelfIncarnationBounded
        >>> assertions = (SelfIncarnationBounded.each_peer(max_value=3),)
    """

    peer: str
    max_value: int

    @staticmethod
    def each_peer(*, max_value: int, kind: str | None = None) -> AssertionTemplate:
        """Return a template that asserts this for each peer of `kind`."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            for peer in facts.peers(kind):
                yield SelfIncarnationBounded(peer=peer, max_value=max_value)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        return _SelfIncarnationBoundedChecker(self, Cluster(scenario))


class _SelfIncarnationBoundedChecker(Checker):
    """Fails at the first incarnation above the bound: in a bump event, a snapshot or the initial configuration.

    The checker also waits for the peer's first record of any kind, which proves that the peer ran.
    `awaited` asks for that record, `on_presence` receives it along with the others of its instant,
    and `on_passed` then ends the wait.
    """

    def __init__(self, assertion: SelfIncarnationBounded, cluster: Cluster) -> None:
        super().__init__()
        self._peer = assertion.peer
        self._max_value = assertion.max_value
        member = cluster.member(assertion.peer)
        self._is_bundled = assertion.peer not in cluster.reporters
        self._reported = ReportedEvents(cluster.reporters, cluster.peer_ids)
        self._starts_above_max = (
            self._is_bundled and member is not None and member.initial_incarnation > self._max_value
        )
        self._first_record_ns: int | None = None
        self._awaits_first_record = True

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the peer's bumps."""
        return (*self._reported.subscriptions(), Subscription(INCARNATION_BUMPED, "host_id", self._peer, self.on_bump))

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the peer's snapshots."""
        return (self._peer,)

    def awaited(self) -> str | None:
        """Wait for the peer's first record."""
        return self._peer if self._awaits_first_record else None

    def on_presence(self, ref: EvidenceRef) -> None:
        """Note that the peer has run, and fail if it was configured to start above the bound."""
        if self._first_record_ns is None:
            self._first_record_ns = ref.at_ns
            self.wake(ref.at_ns)
        if self._starts_above_max and ref.at_ns == self._first_record_ns:
            # A failure must cite a record, and the configuration is not one.
            self.violated(ref)

    def on_passed(self, _at_ns: int) -> None:
        """Stop the calls to `on_presence`, now that the instant of the first record is over."""
        self._awaits_first_record = False
        self.resubscribe()

    def on_bump(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Compare a bump with the bound."""
        if max(int_field(event, "from"), int_field(event, "to")) > self._max_value:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Compare a snapshot with the bound."""
        if int_field(snapshot.body, "self_incarnation") > self._max_value:
            self.violated(EvidenceRef(at_ns, host, key))

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Pass if the peer's incarnation is known and the run was not `cut` short."""
        if missing_input := self._reported.describe_missing(INCARNATION_BUMPED, [self._peer]):
            self.inconclusive(f"{missing_input.reason}, so its incarnation is unknown", "Record the initial number too")
        elif self._is_bundled and self._first_record_ns is None:
            self.inconclusive(
                f"{self._peer} has no event and no state snapshot, so it may never have run",
                "Start it, or add `snapshots`",
            )
        else:
            self.pass_unless_cut(cut)
