"""Finds out whether a scenario gives other events in another process, because each process of Python has another hash seed.

The order of a set of strings depends on the hash seed. Two runs in one process cannot show that (ruling X4).
"""

import os
import pickle
import sys
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from simharness.bundle.digest import event_lines
from simharness.contracts.host import HostKind
from simharness.contracts.scenario import Scenario
from simharness.core.limits import Limits
from simharness.core.signals import signals_blocked
from simharness.properties.failures import kinds_only_this_process_knows
from simharness.properties.session_options import KINDS
from simharness.registry import BUILT_IN, Kinds
from simharness.scenario.emit import emit
from simharness.scenario.loader import loads
from simharness.simulation import first_different_line, simulate
from simharness.sweep.worker_process import HASH_SEED, WorkerProcess, WorkerSetup, result_of

_ROUNDS: Final = tuple(range(first, first + 4) for first in range(1, 17, 4))
"""The hash seeds that run at the same time. They are fixed, so that the result is always the same."""
_PATIENCE_S: Final = 10
"""If a process needs longer, nothing is compared."""
_CAUSE: Final = f"a host depends on the order of a set, or on hash(). Sort the set, or set {HASH_SEED} for each command"


class HashSeedDifference(NamedTuple):
    """How the runs of one scenario differ between hash seeds."""

    lines: tuple[str, ...]
    """For users: the first event that differs, and the cause."""
    hash_seeds: tuple[int, int]
    """Two that give different events. If the scenario has failed with any hash seed, it fails with the first."""


class _Run(NamedTuple):
    events: list[bytes]
    fails: bool


def difference_by_hash_seed(scenario: Scenario, limits: Limits, *, has_failed: bool) -> HashSeedDifference | None:
    """Run a scenario in new processes with different hash seeds, and return how their events differ.

    Args:
        scenario: What to run.
        limits: The limits of one run.
        has_failed: Whether it has failed in some process. Then more hash seeds are tried, until it fails with one.

    Returns:
        None if the events are equal, if they also differ with one hash seed, or if a new process gives no result in time.
        Also None if the environment fixes the hash seed, or if all kinds are built in. These have their own tests.
    """
    is_built_in = all(peer.kind in BUILT_IN for peer in scenario.peers)
    if is_built_in or os.environ.get(HASH_SEED, "").isdigit() or sys.flags.ignore_environment:
        return None
    try:
        local_kinds = [kind for kind in map(KINDS.get, kinds_only_this_process_knows(scenario)) if kind is not None]
        return _compare_hash_seeds(
            WorkerSetup.of(partial(_run_in_worker, emit(scenario), local_kinds)), limits, has_failed=has_failed
        )
    except Exception:  # noqa: BLE001  # it must not hide the result of the test; a plugin may forbid sockets, for example
        return None


def _compare_hash_seeds(setup: WorkerSetup, limits: Limits, *, has_failed: bool) -> HashSeedDifference | None:
    runs: dict[int, _Run] = {}
    for seeds in _ROUNDS:
        runs |= _run_with_hash_seeds(setup, limits, seeds)
        if not has_failed or any(run.fails for run in runs.values()):
            break
    one = next((seed for seed, run in runs.items() if run.fails), min(runs))
    other = next((seed for seed, run in runs.items() if run.events != runs[one].events), None)
    if other is None or _run_with_hash_seeds(setup, limits, (one, other)) != {one: runs[one], other: runs[other]}:
        return None
    place = first_different_line(runs[one].events, runs[other].events)
    text = f"{HASH_SEED}={one} and {HASH_SEED}={other} give different events, first at {place}\nlikely cause: {_CAUSE}"
    return HashSeedDifference(tuple(text.split("\n")), (one, other))


def _run_with_hash_seeds(setup: WorkerSetup, limits: Limits, hash_seeds: Iterable[int]) -> dict[int, _Run]:
    workers: dict[int, WorkerProcess] = {}
    try:
        for seed in hash_seeds:
            with signals_blocked():
                workers[seed] = WorkerProcess(setup._replace(hash_seed=str(seed)))
            workers[seed].send(pickle.dumps(limits))
        if not all(worker.pipe.poll(_PATIENCE_S) for worker in workers.values()):
            raise TimeoutError
        return {seed: result_of(worker.answer()) for seed, worker in workers.items()}
    finally:
        for worker in workers.values():
            worker.end()


def _run_in_worker(text: str, local_kinds: Iterable[HostKind], limits: Limits) -> _Run:
    """Run a scenario file in a worker. The user has seen already what its hosts print."""
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    kinds = Kinds()
    for kind in local_kinds:
        kinds.register(kind)
    played = simulate(loads(text, kinds), kinds, limits=limits, catch_abort=True)
    fails = played.abort is not None or any(verdict.outcome == "Fail" for verdict in played.verdicts)
    return _Run([*event_lines(played.records)], fails)
