"""The kinds `train_worker` and `train_hub`: one table, rules across a job's peers, construction on demand (§6.3, §8.2)."""

from collections.abc import Mapping, Sequence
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

STATE: Final = "alive"


class TrainKind(Kind):
    """One of the two kinds. Its `kind_config` is the same for every peer of the job."""

    Config = TrainingTable
    initial_state = STATE
    initial_states = (STATE,)
    uses_wall_clock = True
    table = "training"
    event_kinds = (
        *("TrainView", "TrainGradient", "TrainCommit", "TrainApply", "TrainInstall", "TrainAdopt", "TrainCheckpoint"),
        *("TrainRollback", "TrainPause", "TrainEvict", "TrainOverdue", "TrainReject"),
    )
    evidence_tags = ("READY", "PUSH", "CHUNK", "VIEW")

    def __init__(self, kind_tag: str, *, computes: bool) -> None:
        self.kind_tag = kind_tag
        self.accepts = (*Kind.accepts, fault.ProcessSignal)
        if computes:
            self.accepts += (fault.PeerSlow,)

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The codec of the job's messages."""
        require_numpy()
        from simharness.systems.training.host import TrainCodec  # noqa: PLC0415  # `check` must not import the system

        return TrainCodec()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Fill in the remaining defaults, and check the rules between fields."""
        workers = min(max(1, len(facts.peer_ids) - 1), MAX_WORKERS)  # `validate_group` rejects larger jobs
        table = with_defaults(config, workers)
        return Validated.of(table, [*errors_in(table, facts.tick_period_ns), *bug_errors(config)])

    def validate_group(self, peers: Sequence[PeerDecl], *, disturbed: bool) -> Sequence[tuple[str, ConfigError]]:
        """Check the rules across a job's peers: one hub, at least one worker, one table, a shard for every worker (design, 4)."""
        hubs, workers = ([peer.id for peer in peers if peer.kind == kind] for kind in (HUB_KIND, WORKER_KIND))
        first = peers[0]
        rules = [(hub, f"a job has one {HUB_KIND}; {hubs[0]!r} is one already") for hub in hubs[1:]]
        if not hubs:
            rules.append((first.id, f"a {WORKER_KIND} needs a peer of kind {HUB_KIND}"))
        if not workers:
            rules.append((first.id, f"a {HUB_KIND} needs at least one peer of kind {WORKER_KIND}"))
        elif len(workers) > MAX_WORKERS:
            rules.append((workers[-1], f"at most {MAX_WORKERS} peers of kind {WORKER_KIND}"))
        errors = [(peer_id, ConfigError("kind", rule)) for peer_id, rule in rules]
        errors += [
            (peer.id, ConfigError(f"kind_config.{field}", f"differs from that of {first.id!r}; a job has one table"))
            for peer in peers[1:]
            for field in sorted({*peer.kind_config, *first.kind_config})
            if peer.kind_config.get(field) != first.kind_config.get(field)
        ]
        return errors or [
            (first.id, ConfigError(f"kind_config.{field}", rule))
            for field, rule in group_rules(first.kind_config, len(workers), disturbed=disturbed)
        ]

    def new(self, context: HostContext) -> "Host":
        """Build one instance."""
        require_numpy()
        from simharness.systems.training.host import TrainHost  # noqa: PLC0415  # `check` must not import the system

        return TrainHost(context, self.kind_tag)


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
    facts = PeerFacts(id="hub", initial_state=STATE, tick_period_ns=tick_period_ns, peer_ids=ids)
    return resolve_config(KIND_HUB, raw, facts)
