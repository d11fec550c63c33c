"""The peer kinds `train_worker` and `train_hub`, through which a scenario declares a training job.

The scenario loader calls `validate` for each peer and `validate_group` for the job as a whole. The
engine calls `new` to start a peer. The protocol and numpy are imported only for a run, so that
`simharness check` stays fast.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from simharness import fault
from simharness.extension import ConfigError, Kind, PeerFacts, UnavailableError, Validated, resolve_config
from simharness.host import HostContext
from simharness.scenario import PeerDecl
from simharness.systems.training.config import HUB_KIND, MAX_WORKERS, WORKER_KIND
from simharness.systems.training.kind_config import TrainingTable, bug_errors, errors_in, group_rules, with_defaults

if TYPE_CHECKING:
    from simharness.extension import Codec
    from simharness.host import Host

_INITIAL_STATE: Final = "alive"


class TrainKind(Kind):
    """The worker kind or the hub kind. All peers of a job must have the same `kind_config`."""

    Config = TrainingTable
    initial_state = _INITIAL_STATE
    initial_states = (_INITIAL_STATE,)
    uses_wall_clock = True
    table = "training"
    event_kinds = (
        *("TrainView", "TrainGradient", "TrainCommit", "TrainApply", "TrainInstall", "TrainAdopt", "TrainCheckpoint"),
        *("TrainRollback", "TrainPause", "TrainEvict", "TrainOverdue", "TrainReject"),
    )
    evidence_tags = ("READY", "PUSH", "CHUNK", "VIEW", "HEARTBEAT")

    def __init__(self, kind_tag: str, *, computes: bool) -> None:
        self.kind_tag = kind_tag
        self.accepts = (*Kind.accepts, fault.ProcessSignal)
        if computes:
            # `PeerSlow` only stretches computing time, of which the hub uses none.
            self.accepts += (fault.PeerSlow,)

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The codec of the job's messages."""
        require_numpy()
        from simharness.systems.training.host import TrainCodec  # noqa: PLC0415  # `check` must not import the system

        return TrainCodec()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Fill in the remaining defaults, and check the rules between fields."""
        # Every peer except the hub is taken to be a worker.
        workers = min(max(1, len(facts.peer_ids) - 1), MAX_WORKERS)  # `validate_group` rejects larger jobs
        table = with_defaults(config, workers)
        return Validated.of(table, [*errors_in(table, facts.tick_period_ns), *bug_errors(config)])

    def validate_group(self, peers: Sequence[PeerDecl], *, disturbed: bool) -> Sequence[tuple[str, ConfigError]]:
        """Check the job as a whole, and return each error with the id of its peer."""
        errors = [(peer_id, ConfigError("kind", rule)) for peer_id, rule in _peer_count_errors(peers)]
        errors.extend(_config_mismatches(peers))
        if errors:
            return errors

        first = peers[0]
        worker_count = sum(peer.kind == WORKER_KIND for peer in peers)
        return [
            (first.id, ConfigError(f"kind_config.{field}", rule))
            for field, rule in group_rules(first.kind_config, worker_count, disturbed=disturbed)
        ]

    def new(self, context: HostContext) -> "Host":
        """Create the host for a peer that starts or restarts."""
        require_numpy()
        from simharness.systems.training.host import TrainHost  # noqa: PLC0415  # `check` must not import the system

        return TrainHost(context, self.kind_tag)


def _peer_count_errors(peers: Sequence[PeerDecl]) -> Iterator[tuple[str, str]]:
    """Yield `(peer id, message)` unless there is one hub and an allowed number of workers."""
    hubs = [peer.id for peer in peers if peer.kind == HUB_KIND]
    workers = [peer.id for peer in peers if peer.kind == WORKER_KIND]
    for hub in hubs[1:]:
        yield hub, f"a job has one {HUB_KIND}; {hubs[0]!r} is one already"
    if not hubs:
        yield peers[0].id, f"a {WORKER_KIND} needs a peer of kind {HUB_KIND}"
    if not workers:
        yield peers[0].id, f"a {HUB_KIND} needs at least one peer of kind {WORKER_KIND}"
    elif len(workers) > MAX_WORKERS:
        yield workers[-1], f"at most {MAX_WORKERS} peers of kind {WORKER_KIND}"


def _config_mismatches(peers: Sequence[PeerDecl]) -> Iterator[tuple[str, ConfigError]]:
    first, *others = peers
    rule = f"differs from that of {first.id!r}; a job has one table"
    for peer in others:
        for field in sorted({*peer.kind_config, *first.kind_config}):
            if peer.kind_config.get(field) != first.kind_config.get(field):
                yield peer.id, ConfigError(f"kind_config.{field}", rule)


def require_numpy() -> None:
    """Check that the extra `train` is installed.

    Raises:
        UnavailableError: If it is not.
    """
    try:
        import simharness.systems.training.float_arithmetic  # noqa: F401, PLC0415  # asked of training scenarios only
    except ModuleNotFoundError:
        raise UnavailableError(
            "training computes with numpy, which is not installed: pip install 'simharness[train]' "
            "(in a clone: pip install -e '.[train]')"
        ) from None


KIND_WORKER: Final = TrainKind(WORKER_KIND, computes=True)
KIND_HUB: Final = TrainKind(HUB_KIND, computes=False)


def resolve(raw: Mapping[str, Any], *, tick_period_ns: int, workers: int) -> Validated:
    """Validate a `[training]` table for a job of this size, as the loader does."""
    ids = ("hub", *map(str, range(workers)))
    facts = PeerFacts(id="hub", initial_state=_INITIAL_STATE, tick_period_ns=tick_period_ns, peer_ids=ids)
    return resolve_config(KIND_HUB, raw, facts)
