"""What the checkers know about a training job from its scenario alone, before any trace record.

Derived values, such as the shards and the initial state, come from the reference implementation in
`reference/` and not from the code under test.
"""

from typing import Any, Final

import msgspec

from simharness import Scenario
from simharness.errors import InputError
from simharness.extension import Topology
from simharness.scenario import LinkPolicy
from simharness.systems.training.checkers.record_fields import RecordedState, cursor_digest, digest, mask
from simharness.systems.training.config import HUB_KIND, WORKER_KIND, per_worker
from simharness.systems.training.kind import resolve
from simharness.systems.training.reference.problem import TrainingProblem, problem_of, shards
from simharness.systems.training.reference.update import Oracle

_MODELS_WITH_REFERENCE: Final = ("linear", "sqhinge", "mlp")


class TrainingFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The peers and settings of a job. `hub` is the id of its coordinator."""

    seed: int
    hub: str
    workers: tuple[str, ...]
    """In ascending order. A worker's index in this tuple is also its index in shard sizes and on the wire."""
    config: dict[str, Any]
    """The `kind_config`, with its defaults filled in."""
    ticks_ns: dict[str, int]
    """Tick period by peer."""
    links: dict[str, LinkPolicy]
    """The direct link from a worker to the hub. A worker without a direct link has no entry."""

    @property
    def checked(self) -> bool:
        """Whether the model has a reference implementation."""
        return self.config["model"] in _MODELS_WITH_REFERENCE

    @property
    def ring(self) -> bool:
        """Whether the workers reduce gradients among themselves."""
        return bool(self.config["strategy"] == "ring")

    @property
    def samples(self) -> int:
        """How many samples there are."""
        samples: int = self.config["samples"]
        return samples

    @property
    def shards(self) -> dict[str, int]:
        """Each worker's samples as a bit mask. Empty with the policy `reshard`, where no worker owns any."""
        if self.config["data_policy"] == "reshard":
            return {}
        return dict(zip(self.workers, map(mask, shards(self.config["shard_sizes"])), strict=True))

    @property
    def batch_sizes(self) -> dict[str, int]:
        """The maximum number of samples per step, by worker id."""
        return dict(zip(self.workers, per_worker(self.config["batch_size"], len(self.workers)), strict=False))

    @property
    def problem(self) -> TrainingProblem:
        """The input of the reference computation."""
        return problem_of(self.config, self.seed)

    @property
    def start(self) -> RecordedState | None:
        """The digests of state 0; None if the model has no reference."""
        if not self.checked:
            return None
        weights, momentum = Oracle(self.problem).start()
        nothing_consumed = bytes((self.samples + 7) // 8)
        return RecordedState(digest(weights), digest(momentum), cursor_digest(step=0, epoch=0, bitmap=nothing_consumed))


def job_of(scenario: Scenario) -> TrainingFacts | None:
    """Return the scenario's training job, or None unless it has exactly one hub and some workers.

    Raises:
        InputError: If a field that the hub's `kind_config` sets is invalid. A scenario that comes from
            a bundle has not been validated before.
    """
    ticks_ns = {peer.id: scenario.tick_period_ns(peer) for peer in scenario.peers}
    workers = sorted(peer.id for peer in scenario.peers if peer.kind == WORKER_KIND)
    hubs = [peer for peer in scenario.peers if peer.kind == HUB_KIND]
    if not workers or len(hubs) != 1:
        return None
    (hub,) = hubs
    config, errors = resolve(hub.kind_config, tick_period_ns=ticks_ns[hub.id], workers=len(workers))
    for field, rule in errors:
        table_key, _, _ = field.removeprefix("kind_config.").partition("[")
        if table_key in hub.kind_config:
            raise InputError(file="scenario.toml", field=f"{hub.id}: {field}", rule=rule)
    topology = Topology(scenario)
    routes = {worker: topology.legs(worker, hub.id) for worker in workers}
    return TrainingFacts(
        seed=scenario.seed,
        hub=hub.id,
        workers=tuple(workers),
        config=config,
        ticks_ns={peer: ticks_ns[peer] for peer in (hub.id, *workers)},
        links={worker: legs[0] for worker, legs in routes.items() if len(legs) == 1},
    )
