"""The closed catalogue of assertions (§10.1) and the verdict form (§10.2)."""

from collections.abc import Iterable
from typing import Any, Final, Literal, get_args

import msgspec


class _Assertion(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    """One assertion of a scenario."""


class AllAliveAt(_Assertion, frozen=True, kw_only=True, tag="all_alive_at"):
    """At `at_ns` each of `peers` holds the others Alive."""

    at_ns: int
    peers: tuple[str, ...]


class AllAliveThroughout(_Assertion, frozen=True, kw_only=True, tag="all_alive_throughout"):
    """In the whole window each of `peers` holds the others Alive."""

    window_start_ns: int
    window_end_ns: int
    peers: tuple[str, ...]


class ConvergenceAfter(_Assertion, frozen=True, kw_only=True, tag="convergence_after"):
    """Within `within_ns` after `after_ns` the peers `peers` agree on the state of every peer (ruling V5)."""

    after_ns: int
    within_ns: int
    peers: tuple[str, ...]


class NoFlapWhileProbesOk(_Assertion, frozen=True, kw_only=True, tag="no_flap_while_probes_ok"):
    """No observer moves `peer` from Suspect to Alive and back to Suspect while probes succeed both ways (ruling V4)."""

    peer: str
    window_start_ns: int
    window_end_ns: int


class NoDeadWhenProbesOk(_Assertion, frozen=True, kw_only=True, tag="no_dead_when_probes_ok"):
    """No observer declares `peer` Dead while probes succeed both ways (ruling V4)."""

    peer: str
    window_start_ns: int
    window_end_ns: int


class SelfIncarnationBounded(_Assertion, frozen=True, kw_only=True, tag="self_incarnation_bounded"):
    """The incarnation number of `peer` never exceeds `max_value` (ruling V7)."""

    peer: str
    max_value: int


class MessageSizeBounded(_Assertion, frozen=True, kw_only=True, tag="message_size_bounded"):
    """No sent `message_kind` has a payload above `max_bytes` bytes.

    The kind is a type tag or its last part (ruling B11).
    """

    message_kind: str
    max_bytes: int


class DeadPeerResurrectsWithin(_Assertion, frozen=True, kw_only=True, tag="dead_peer_resurrects_within"):
    """Every observer that held `peer` Dead at any time before after + within holds it Alive at that time.

    Observers that a partition separates from `peer` at that time do not count.
    """

    peer: str
    after_ns: int
    within_ns: int


class EventCount(_Assertion, frozen=True, kw_only=True, tag="event_count"):
    """Number of `event_kind` events: at least `min`, at most `max`. Only events of `peer` count."""

    event_kind: str
    min: int | None = None
    max: int | None = None
    peer: str | None = None


class EventRate(_Assertion, frozen=True, kw_only=True, tag="event_rate"):
    """No half-open window of `window_ns` that starts at an event `event_kind` contains more than `max_per_window` of them."""

    event_kind: str
    window_ns: int
    max_per_window: int


class RelayQueueDepthBounded(_Assertion, frozen=True, kw_only=True, tag="relay_queue_depth_bounded"):
    """The relay `relay` never holds more than `max_bytes` bytes, from `window_start_ns` on, until `window_end_ns`."""

    relay: str
    max_bytes: int
    window_start_ns: int | None = None
    window_end_ns: int | None = None


class WorkerAliveThroughout(_Assertion, frozen=True, kw_only=True, tag="worker_alive_throughout"):
    """The stage `peer` is Running in the whole window, both ends included."""

    peer: str
    window_start_ns: int
    window_end_ns: int


class NameResolvesWithin(_Assertion, frozen=True, kw_only=True, tag="name_resolves_within"):
    """Each of `observers` shows `name` in a snapshot of [from, from + within]."""

    name: str
    observers: tuple[str, ...]
    within_ns: int
    from_ns: int


class PeerDetectedDeadWithin(_Assertion, frozen=True, kw_only=True, tag="peer_detected_dead_within"):
    """At some snapshot instant of (after, after + within] every other live host shows `peer` Dead."""

    peer: str
    after_ns: int
    within_ns: int


class TrainUpdateMatchesReference(_Assertion, frozen=True, kw_only=True, tag="train_update_matches_reference"):
    """Invariant 1: every committed step equals the update that a single process computes from the same samples, within tolerance.

    Inconclusive if the steps could not reveal a known wrong weighting, or fewer than `min_discriminating` steps could.
    """

    min_discriminating: int | None = None


class TrainReplicasIdentical(_Assertion, frozen=True, kw_only=True, tag="train_replicas_identical"):
    """Invariant 2: all states reported for one generation and step are the same, byte for byte."""


class TrainSampleAccounting(_Assertion, frozen=True, kw_only=True, tag="train_sample_accounting"):
    """Invariant 3: in each epoch of the lineage every sample of the participating workers contributes exactly once."""


class TrainStepOrder(_Assertion, frozen=True, kw_only=True, tag="train_step_order"):
    """Invariant 4: steps are committed and applied in order, one at a time, and no step is rolled back without need."""


class TrainWeights(_Assertion, frozen=True, kw_only=True, tag="train_weights"):
    """Invariant 5: the weight of a contribution matches its number of samples, and the weights of a step add up to one."""


class TrainProvenance(_Assertion, frozen=True, kw_only=True, tag="train_provenance"):
    """Invariant 6: each contribution to a committed step was computed for that step by a member, and had reached the hub."""


class TrainProgress(_Assertion, frozen=True, kw_only=True, tag="train_progress"):
    """At least `min_steps` steps are committed in (after, after + within], unless the job is complete."""

    after_ns: int
    within_ns: int
    min_steps: int


class SupervisorInvariantsHold(_Assertion, frozen=True, kw_only=True, tag="supervisor_invariants_hold"):
    """The invariants of the job supervisor hold after every step (supervisor design, section 12)."""


class SupervisorSettlesWithin(_Assertion, frozen=True, kw_only=True, tag="supervisor_settles_within"):
    """The job ends within `steps` steps of the quiet phase (supervisor design, section 13)."""

    steps: int


class NamedCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check that is not in the catalogue: a function that `kind` names as `module:function`, with its parameters."""

    kind: str
    parameters: dict[str, Any] = {}


CatalogueAssertion = (
    AllAliveAt
    | AllAliveThroughout
    | ConvergenceAfter
    | NoFlapWhileProbesOk
    | NoDeadWhenProbesOk
    | SelfIncarnationBounded
    | MessageSizeBounded
    | DeadPeerResurrectsWithin
    | EventCount
    | EventRate
    | RelayQueueDepthBounded
    | WorkerAliveThroughout
    | NameResolvesWithin
    | PeerDetectedDeadWithin
    | TrainUpdateMatchesReference
    | TrainReplicasIdentical
    | TrainSampleAccounting
    | TrainStepOrder
    | TrainWeights
    | TrainProvenance
    | TrainProgress
    | SupervisorInvariantsHold
    | SupervisorSettlesWithin
)
Assertion = CatalogueAssertion | NamedCheck

TRAINING_INVARIANTS: Final[tuple[type[CatalogueAssertion], ...]] = (
    TrainUpdateMatchesReference,
    TrainReplicasIdentical,
    TrainSampleAccounting,
    TrainStepOrder,
    TrainWeights,
    TrainProvenance,
)
"""The six invariants of data-parallel training, in their order."""

ASSERTION_TYPES: Final[tuple[type[CatalogueAssertion], ...]] = get_args(CatalogueAssertion)

Outcome = Literal["Pass", "Fail", "Inconclusive"]


class Evidence(msgspec.Struct, frozen=True):
    """The record that supports a verdict: `events.ndjson:<0-based line>` or `snapshots/<host>/<seq>.json`."""

    virtual_time_ns: int
    event_or_snapshot_ref: str


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one assertion, in the form and key order of §10.2."""

    name: str
    kind: str
    parameters: dict[str, Any]
    outcome: Outcome
    evidence: tuple[Evidence, ...] = ()
    note: str | msgspec.UnsetType = msgspec.UNSET
    """An explanation that the cited records do not give; absent if there is none (ruling J8)."""

    @property
    def failed_at_ns(self) -> int:
        """The time of the failure. A check cites its line first, a built-in assertion last."""
        return self.evidence[0 if ":" in self.kind else -1].virtual_time_ns


def worst_outcome(verdicts: Iterable[Verdict]) -> Outcome:
    """Return the outcome of a run: Fail if a verdict is, else Inconclusive if one is (ruling V3), else Pass."""
    outcomes = {verdict.outcome for verdict in verdicts}
    if "Fail" in outcomes:
        return "Fail"
    return "Inconclusive" if "Inconclusive" in outcomes else "Pass"
