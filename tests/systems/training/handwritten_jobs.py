"""Short training jobs with handwritten faults."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec.structs import replace

from simharness import NS_PER_MS, Scenario, fault
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.strategies import SIX_INVARIANTS, training_job

_SETTLED_NS: Final = 500 * NS_PER_MS


def job_with(strategy: str, faults: Iterable[fault.Mutation] = (), *, workers: int = 3, **table: Any) -> Scenario:
    """Return a job of one second in which step n starts at n * 40 ms. It must make progress in the second half."""
    table = {"strategy": strategy, "pace_ns": 40 * NS_PER_MS, **table}
    return replace(
        training_job(table, workers=workers, duration_ns=2 * _SETTLED_NS),
        mutations=tuple(sorted(faults, key=lambda mutation: mutation.at_ns)),
        assertions=(*SIX_INVARIANTS, TrainProgress(after_ns=_SETTLED_NS, within_ns=_SETTLED_NS, min_steps=8)),
    )


def outage(peer: str, from_ms: int, to_ms: int, *, preserve_state: bool = False) -> list[fault.Mutation]:
    """Return the kill and the resurrection of a peer."""
    return [
        fault.PeerKill(at_ns=from_ms * NS_PER_MS, peer=peer),
        fault.PeerResurrect(at_ns=to_ms * NS_PER_MS, peer=peer, preserve_state=preserve_state),
    ]
