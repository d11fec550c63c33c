"""Runs a scenario in new processes, to find what two runs in one process cannot show (rulings X4, H12).

Each process has another hash seed, so the order of a set of strings differs. It has other addresses, and so has the template of its
programs. And it has imported no module of the project yet, so it can find state that hosts share.
"""

import os
import pickle
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple

from simharness.search.determinism.shared_state import shared_state
from simharness.search.replay_commands import kinds_only_this_process_knows
from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.engine.execution import Limits
from simharness.simulator.plugins.registry import KINDS, Kinds
from simharness.simulator.process_formats.program_events import PROCESS_KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import OutsideError
from simharness.support.process_state import signals_blocked
from simharness.support.safe_repr import describe_exception
from simharness.support.worker_process import HASH_SEED, WorkerProcess, WorkerSetup, result_of

_ROUNDS: Final = tuple(range(first, first + 4) for first in range(1, 17, 4))
"""The hash seeds that run at the same time. They are fixed, so that the result is always the same."""
_TIMEOUT_S: Final = 120
"""If a process needs longer, nothing is compared. The templates of a system of real servers take half a minute on one core."""
_SET_ORDER: Final = (
    f"a host depends on the order of a set, or on hash(). Sort the set, or set {HASH_SEED} for each command"
)
_PROCESS: Final = (
    "the code depends on an address (id(), a default repr()), a path, the real clock or real random numbers"
)
_LEFT_OUT: Final = "no example was compared between processes, so dependence on the process is not tested"
_ONLY_HERE: Final = (
    "two new processes agree on the largest example, but its events differed in this session. "
    "A fixture or a plugin may change the runs, so a scenario file may not replay them"
)


class Comparison(NamedTuple):
    """The result of running one scenario in new processes."""

    lines: tuple[str, ...] = ()
    """For users: the first event that differs, and the cause. Empty if no difference is known."""
    hash_seeds: tuple[int, ...] = ()
    """Two that give different events, if they are the cause. If the scenario has failed with any, it fails with the first."""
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
    scenario: Scenario, limits: Limits, *, has_failed: bool, fixtures: Iterable[str] = (), known: Run | None = None
) -> Comparison:
    """Run a scenario in new processes, and return how their events differ. Built-in hosts have their own tests and do not run.

    Args:
        scenario: What to run.
        limits: The limits of one run.
        has_failed: Whether it has failed in some process. Then more hash seeds are tried, until it fails with one.
        fixtures: The names of the test's own fixtures. They may replace code of the hosts, which a new process would run.
        known: A run of the scenario. Without own hosts, one new process with the same events is then enough.
    """
    has_own_hosts = uses_own_hosts(scenario)
    if not has_own_hosts and all(peer.kind not in PROCESS_KINDS for peer in scenario.peers):
        return Comparison()
    if has_own_hosts and (names := ", ".join(fixtures)):
        return Comparison(left_out=f"{_LEFT_OUT}: a new process would run without the fixture {names}")
    try:
        local_kinds = [kind for kind in map(KINDS.get, kinds_only_this_process_knows(scenario)) if kind is not None]
        arguments = emit(scenario), partial(_load_kinds, pickle.dumps(local_kinds)), limits
        run = partial(_in_new_processes, partial(_run, *arguments))
        fixed = os.environ.get(HASH_SEED, "")
        seed = int(fixed) if fixed.isdigit() else 0
        if known is not None and not has_own_hosts:
            comparison = _compare_with(known, lambda: run([seed])[0])
        elif fixed.isdigit() or not has_own_hosts:  # programs always have the same hash seed
            comparison = _difference(*run([seed] * 2))
        else:
            comparison = _compare_hash_seeds(run, has_failed=has_failed)
        if comparison.lines or not has_own_hosts:
            return comparison
        [lines] = _in_new_processes(partial(shared_state, *arguments), [0])
        return Comparison(lines, shares_state=bool(lines))
    except OutsideError:
        raise
    except TimeoutError:
        return Comparison(left_out=f"{_LEFT_OUT}: a new process gave no result within {_TIMEOUT_S} s")
    except Exception as error:  # noqa: BLE001  # it must not hide the result of the test; the machine may lack memory, for example
        return Comparison(left_out=f"{_LEFT_OUT}: {describe_exception(error)}")


def _compare_with(known: Run, run: Callable[[], _Run]) -> Comparison:
    """Compare a run with one new process. If they differ, a second one decides, as in the profiles that always start two."""
    first = run()
    if first.events == [*event_lines(known.records)]:
        return Comparison()
    comparison = _difference(first, run())
    return comparison if comparison.lines else Comparison(left_out=_ONLY_HERE)


def _compare_hash_seeds(run: Callable[[Iterable[int]], list[_Run]], *, has_failed: bool) -> Comparison:
    runs: dict[int, _Run] = {}
    for seeds in _ROUNDS:
        runs |= zip(seeds, run(seeds), strict=True)
        if not has_failed or any(result.fails for result in runs.values()):
            break
    first = next((seed for seed, result in runs.items() if result.fails), min(runs))
    second = next((seed for seed, result in runs.items() if result.events != runs[first].events), None)
    if second is None:
        return Comparison()
    if run((first, second)) != [runs[first], runs[second]]:
        return _difference(runs[first], runs[second])
    names = f"{HASH_SEED}={first} and {HASH_SEED}={second}"
    return _difference(runs[first], runs[second], names, _SET_ORDER)._replace(hash_seeds=(first, second))


def _difference(first: _Run, second: _Run, names: str = "two new processes", cause: str = _PROCESS) -> Comparison:
    position = first_divergence(first.events, second.events)
    if position is None:
        return Comparison()
    return Comparison(tuple(f"{names} give different events, first at {position}\nlikely cause: {cause}".split("\n")))


def _in_new_processes(function: Callable[[], Any], hash_seeds: Iterable[int]) -> list[Any]:
    """Call a function in one new process for each hash seed, at the same time, and return the results."""
    setup = WorkerSetup.of(_call_silently)
    workers: list[WorkerProcess] = []
    try:
        for seed in hash_seeds:
            with signals_blocked():
                workers.append(WorkerProcess(setup._replace(hash_seed=str(seed))))
            workers[-1].send(pickle.dumps(function))
        if not all(worker.pipe.poll(_TIMEOUT_S) for worker in workers):
            raise TimeoutError
        return [result_of(worker.answer()) for worker in workers]
    finally:
        for worker in workers:
            worker.end()


def _call_silently(function: Callable[[], object]) -> object:
    """Call a function in a worker. The user has seen already what the hosts print."""
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    return function()


def _load_kinds(local_kinds: bytes) -> Kinds:
    kinds = Kinds()
    for kind in pickle.loads(local_kinds):  # noqa: S301  # the parent wrote it
        kinds.register(kind)
    return kinds


def _run(text: str, load_kinds: Callable[[], Kinds], limits: Limits) -> _Run:
    kinds = load_kinds()
    run = simulate(loads(text, kinds), kinds, limits=limits, catch_abort=True)
    fails = run.abort is not None or any(verdict.outcome == "Fail" for verdict in run.verdicts)
    return _Run([*event_lines(run.records)], fails)
