"""Finds out whether a scenario gives other events in another process, because each process of Python has another hash seed.

The order of a set of strings depends on the hash seed. Two runs in one process cannot show that (ruling X4).
"""

import os
import pickle
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from simharness.bundle.digest import event_lines
from simharness.contracts.scenario import Scenario
from simharness.core.errors import SimharnessError
from simharness.core.limits import Limits
from simharness.core.signals import signals_blocked
from simharness.properties.run_in_memory import attempt, first_different_line
from simharness.registry import BUILT_IN, Kinds
from simharness.scenario.emit import emit
from simharness.scenario.loader import loads
from simharness.sweep.worker_process import HASH_SEED, WorkerEndedError, WorkerProcess, WorkerSetup, result_of

_ROUNDS: Final = tuple(range(first, first + 4) for first in range(1, 17, 4))
"""The hash seeds that run at the same time. They are fixed, so that the result is always the same."""
_PATIENCE_S: Final = 10
"""A longer run is not compared."""
_BY_HASH_SEED: Final = (
    f"a host depends on the order of a set, or on hash(). Sort the set, or set {HASH_SEED} for each command"
)
_BY_PROCESS: Final = (
    "a host uses a real clock, `random`, or the address of an object. Use context.clock and context.rng"
)


class Difference(NamedTuple):
    """How the runs of one scenario differ between processes."""

    lines: tuple[str, ...]
    """For users: the first event that differs, and the likely cause."""
    failing_hash_seed: int | None
    """The scenario always fails with this hash seed; None if no such seed was found."""


class _Run(NamedTuple):
    events: list[bytes]
    fails: bool


def difference_between_processes(scenario: Scenario, limits: Limits, *, has_failed: bool) -> Difference | None:
    """Run a scenario in new processes with different hash seeds, and return how their events differ.

    Args:
        scenario: What to run.
        limits: The limits of one run.
        has_failed: Whether it has failed in some process. Then more hash seeds are tried, until it fails with one.

    Returns:
        None if the events are equal or cannot be compared: a run is too long, or only this process knows a kind. Also None if the
        environment fixes the hash seed, or if all kinds are built in, because these have tests of their own.
    """
    if os.environ.get(HASH_SEED, "").isdigit() or all(peer.kind in BUILT_IN for peer in scenario.peers):
        return None
    setup = WorkerSetup.of(partial(_run, emit(scenario)))
    runs: dict[int, _Run] = {}
    try:
        for seeds in _ROUNDS:
            runs |= _runs(setup, limits, seeds)
            failing = next((seed for seed, run in runs.items() if run.fails), None)
            if failing is not None or not has_failed:
                break
        one = failing or min(runs)
        other = next((seed for seed, run in runs.items() if run.events != runs[one].events), None)
        if other is None:
            return None
        again = _runs(setup, limits, [one])[one]
    except (SimharnessError, TimeoutError, WorkerEndedError):
        return None
    if again.events != runs[one].events:
        return _difference("two processes give different events", runs[one], again, _BY_PROCESS, None)
    what = f"{HASH_SEED}={one} and {HASH_SEED}={other} give different events"
    return _difference(what, runs[one], runs[other], _BY_HASH_SEED, failing)


def _difference(what: str, one: _Run, other: _Run, cause: str, failing: int | None) -> Difference:
    text = f"{what}, first at {first_different_line(one.events, other.events)}\nlikely cause: {cause}"
    return Difference(tuple(text.split("\n")), failing)


def _runs(setup: WorkerSetup, limits: Limits, hash_seeds: Iterable[int]) -> dict[int, _Run]:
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


def _run(text: str, limits: Limits) -> _Run:
    """Run a scenario file in a worker. The user has seen already what its hosts print."""
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    kinds = Kinds()
    played = attempt(loads(text, kinds), kinds, limits=limits)
    fails = played.aborted is not None or any(verdict.outcome == "Fail" for verdict in played.verdicts())
    return _Run([*event_lines(played.records)], fails)
