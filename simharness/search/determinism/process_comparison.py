"""Detect nondeterminism that two runs in the same process cannot reveal.

At the end of a search or sweep, `compare_processes` runs one scenario in fresh Python processes
and compares their events. This finds code that depends on:

- the hash seed, which determines the iteration order of a set of strings;
- memory addresses, or anything else that is constant within a process;
- state that hosts share through their modules (see `shared_state.py`).

"Own hosts" are host classes that the user wrote. They run inside the engine's process, so all
three checks apply. Programs run in separate processes with a fixed hash seed, and need only the
second check. Other built-in hosts have their own tests, and are not checked.
"""

import os
import pickle
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple

from simharness.search.determinism.shared_state import shared_state
from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.engine.execution import Limits
from simharness.simulator.plugins.external_peers import (
    external_peers,
)
from simharness.simulator.plugins.registry import KINDS, Kinds, kinds_only_this_process_knows
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import OutsideError
from simharness.support.process_state import signals_blocked
from simharness.support.run_context.attachments import Attachments
from simharness.support.run_context.recording import Recording, using_recording
from simharness.support.safe_repr import describe_exception
from simharness.support.worker_process import HASH_SEED, WorkerProcess, WorkerSetup, result_of

_HASH_SEED_BATCHES: Final = tuple(range(first, first + 4) for first in range(1, 17, 4))
"""Hash seeds 1 to 16, in batches that run in parallel. Fixed seeds make the result reproducible."""
_TIMEOUT_S: Final = 600
"""Give up on the comparison after this long. A cluster that copies its database takes minutes to start on one core."""
_SET_ORDER_CAUSE: Final = (
    f"a host depends on the order of a set, or on hash(). Sort the set, or set {HASH_SEED} for each command"
)
_PROCESS_CAUSE: Final = (
    "the code depends on an address (id(), a default repr()), a path, the real clock or real random numbers"
)
_NOT_COMPARED: Final = "no example was compared between processes, so dependence on the process is not tested"
_ONLY_THIS_SESSION_DIFFERS: Final = (
    "two new processes agree on the largest example, but its events differed in this session. "
    "A fixture or a plugin may change the runs, so a scenario file may not replay them"
)


class Comparison(NamedTuple):
    """The result of running one scenario in new processes."""

    lines: tuple[str, ...] = ()
    """For users: the first event that differs, and the cause. Empty if no difference is known."""
    hash_seeds: tuple[int, ...] = ()
    """Two hash seeds that give different events, if that is the cause. A failing seed comes first."""
    shares_state: bool = False
    """Whether the cause is state outside the instances of hosts."""
    left_out: str = ""
    """For users: why the comparison has no result."""


class _Run(NamedTuple):
    events: list[bytes]
    fails: bool


def uses_own_hosts(scenario: Scenario) -> bool:
    """Tell whether a user's code runs in the process of the engine. Only then can its hash seed change a run."""
    return not all(KINDS.is_built_in(peer.kind) for peer in scenario.peers)


def compare_processes(
    scenario: Scenario,
    limits: Limits,
    *,
    has_failed: bool,
    fixtures: Iterable[str] = (),
    known: Run | None = None,
    attachments: Attachments | None = None,
) -> Comparison:
    """Run a scenario in new processes, and return how their events differ.

    Args:
        scenario: The scenario to run.
        limits: The limits of one run.
        has_failed: Whether the scenario is known to fail. If so, look for a hash seed that
            reproduces the failure.
        fixtures: The test's user-defined fixtures. They may patch own hosts, in which case a new
            process would run different code, so the comparison is skipped.
        known: An existing run of the scenario. Without own hosts, it saves one new process.
        attachments: Those of an existing run's recording. They save the new processes the runs
            that only prepare this one, such as the serial runs of a consistency check.
    """
    has_own_hosts = uses_own_hosts(scenario)
    if not has_own_hosts and not external_peers(scenario):
        return Comparison()
    if has_own_hosts and (names := ", ".join(fixtures)):
        return Comparison(left_out=f"{_NOT_COMPARED}: a new process would run without the fixture {names}")
    try:
        return _run_comparisons(scenario, limits, attachments, has_failed=has_failed, known=known)
    except OutsideError:
        raise
    except TimeoutError:
        return Comparison(left_out=f"{_NOT_COMPARED}: a new process gave no result within {_TIMEOUT_S} s")
    except Exception as error:  # noqa: BLE001  # it must not hide the result of the test; the machine may lack memory, for example
        return Comparison(left_out=f"{_NOT_COMPARED}: {describe_exception(error)}")


def _run_comparisons(
    scenario: Scenario, limits: Limits, attachments: Attachments | None, *, has_failed: bool, known: Run | None
) -> Comparison:
    # A new process cannot find these kinds by name, so send them along.
    local_kinds = [kind for kind in map(KINDS.get, kinds_only_this_process_knows(scenario)) if kind is not None]
    scenario_toml = emit(scenario)
    load_kinds = partial(_load_kinds, pickle.dumps(local_kinds))

    def run_with(hash_seeds: Iterable[int]) -> list[_Run]:
        return _in_new_processes(partial(_run_scenario, scenario_toml, load_kinds, limits, attachments), hash_seeds)

    seed_variable = os.environ.get(HASH_SEED, "")
    is_seed_fixed = seed_variable.isdigit()
    seed = int(seed_variable) if is_seed_fixed else 0

    has_own_hosts = uses_own_hosts(scenario)
    if known is not None and not has_own_hosts:
        return _compare_with_known_run(known, lambda: run_with([seed])[0])
    if has_own_hosts and not is_seed_fixed:
        comparison = _compare_hash_seeds(run_with, has_failed=has_failed)
    else:
        first, second = run_with([seed, seed])
        comparison = _compare_runs(first, second)
    if comparison.lines or not has_own_hosts:
        return comparison

    [lines] = _in_new_processes(partial(shared_state, scenario_toml, load_kinds, limits), [0])
    return Comparison(lines, shares_state=bool(lines))


def _compare_with_known_run(known: Run, run: Callable[[], _Run]) -> Comparison:
    """Compare an existing run with a new process. A difference counts only if two new processes differ too."""
    first = run()
    if first.events == [*event_lines(known.records)]:
        return Comparison()
    comparison = _compare_runs(first, run())
    return comparison if comparison.lines else Comparison(left_out=_ONLY_THIS_SESSION_DIFFERS)


def _compare_hash_seeds(run: Callable[[Iterable[int]], list[_Run]], *, has_failed: bool) -> Comparison:
    """Look for two hash seeds that give different events, preferring a failing run as the first."""
    runs: dict[int, _Run] = {}
    for seeds in _HASH_SEED_BATCHES:
        runs |= zip(seeds, run(seeds), strict=True)
        if not has_failed or any(result.fails for result in runs.values()):
            break
    first = next((seed for seed, result in runs.items() if result.fails), min(runs))
    second = next((seed for seed, result in runs.items() if result.events != runs[first].events), None)
    if second is None:
        return Comparison()
    # Blame the hash seed only if each seed reproduces its own events.
    if run((first, second)) != [runs[first], runs[second]]:
        return _compare_runs(runs[first], runs[second])
    names = f"{HASH_SEED}={first} and {HASH_SEED}={second}"
    return _compare_runs(runs[first], runs[second], names, _SET_ORDER_CAUSE)._replace(hash_seeds=(first, second))


def _compare_runs(
    first: _Run, second: _Run, names: str = "two new processes", cause: str = _PROCESS_CAUSE
) -> Comparison:
    position = first_divergence(first.events, second.events)
    if position is None:
        return Comparison()
    message = f"{names} give different events, first at {position}\nlikely cause: {cause}"
    return Comparison(lines=tuple(message.split("\n")))


def _in_new_processes(function: Callable[[], Any], hash_seeds: Iterable[int]) -> list[Any]:
    """Call a function in one new process for each hash seed, at the same time, and return the results."""
    setup = WorkerSetup.of(_call_silently)
    workers: list[WorkerProcess] = []
    try:
        for seed in hash_seeds:
            with signals_blocked():  # Ctrl-C must not leave a worker that is missing from the list
                workers.append(WorkerProcess(setup._replace(hash_seed=str(seed))))
            workers[-1].send(pickle.dumps(function))
        if not all(worker.pipe.poll(_TIMEOUT_S) for worker in workers):
            raise TimeoutError
        return [result_of(worker.answer()) for worker in workers]
    finally:
        for worker in workers:
            worker.end()


def _call_silently(function: Callable[[], object]) -> object:
    """Call a function with stdout and stderr discarded, since the user has already seen the hosts' output."""
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    return function()


def _load_kinds(local_kinds: bytes) -> Kinds:
    """Build a registry with the pickled kinds. Unpickling imports the modules that define them."""
    kinds = Kinds()
    for kind in pickle.loads(local_kinds):  # noqa: S301  # the parent wrote it
        kinds.register(kind)
    return kinds


def _run_scenario(text: str, load_kinds: Callable[[], Kinds], limits: Limits, attachments: Attachments | None) -> _Run:
    kinds = load_kinds()
    # The recording has no replies, so all processes of this run are real.
    with using_recording(Recording(attachments=attachments or Attachments())):
        run = simulate(loads(text, kinds), kinds, limits=limits, catch_abort=True)
    fails = run.abort is not None or any(verdict.outcome == "Fail" for verdict in run.verdicts)
    return _Run([*event_lines(run.records)], fails)
