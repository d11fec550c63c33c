"""Runs the shrinker on the failure of a search, and reports each smaller failure."""

from copy import copy
from functools import partial
from typing import Final

from msgspec import structs

from simharness.search.distinct_failures import is_expected
from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.failures import Failure
from simharness.search.judge_run import abort_failure, rerun_and_diff
from simharness.search.session_options import Session
from simharness.search.shrink.origin import Origin
from simharness.search.shrink.shrinker import NOT_CONFIRMED, Progress, Shrinker, Shrunk
from simharness.search.verdict_failure import of_verdicts
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.process_formats.program_events import EXECUTABLE_KIND
from simharness.simulator.run import simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError
from simharness.support.process_state import ended_by_signals
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.recording import from_recording

MAX_RUNS: Final = 1_000
MAX_TOTAL_DISPATCHES: Final = 2_000_000
"""The limits of one shrink. Two million dispatches take about half a minute."""
_RERUNS: Final = 4
"""How often a scenario is run twice, to see a difference that appears in some runs only."""


@using_snapshots(is_on=False)
def runs_differ(scenario: Scenario, kinds: KindRegistry) -> bool:
    """Tell whether two runs of a scenario differ, in any of a few attempts."""
    return any(rerun_and_diff(simulate(scenario, kinds), kinds) is not None for _ in range(_RERUNS))


def shrink_failure(failure: Failure, origin: Origin, session: Session, limits: Limits) -> Failure:
    """Return the failure with a smaller scenario, as far as the limits allow. The observer gets every smaller one.

    Args:
        failure: The failing example.
        origin: The source of other scenarios that the property could have drawn.
        session: Its observer is notified, and its options limit the real time.
        limits: The property's limits of one run.
    """
    kinds, observer, seconds, best = session.kinds, session.observer, session.options.shrink_seconds, failure

    def update(progress: Progress) -> None:
        nonlocal best
        if progress.best != best.scenario:
            # New evidence would cost one more run for each step. Only the last scenario gets it.
            provenance = progress.origin.provenance(progress.best)
            best = structs.replace(best, scenario=progress.best, evidence=(), digest="")
            best = best.with_discovery(provenance=provenance)
        observer.shrinking(best, progress.percent)

    def finish(shrunk: Shrunk) -> Failure:
        cold = _failure_of(shrunk.scenario, failure, kinds, limits)
        if cold is failure and any(peer.kind == EXECUTABLE_KIND for peer in failure.scenario.peers):
            session.stats(failure.property_name).notes.append(NOT_CONFIRMED)
        discovery = structs.replace(
            failure.discovery,
            provenance=failure.discovery.provenance
            if cold is failure
            else shrinker.best.origin.provenance(cold.scenario),
            can_shrink_more=failure.shown_by_file and not shrunk.complete,
        )
        small = structs.replace(cold, discovery=discovery)
        # The steps run once more, outside Hypothesis' shrinker, which drops the notes.
        small = with_steps(small, shrinker.best.origin, shrinker.best.scenario)
        # Shrinking keeps the signature, but not the message. A marker that expects only the new one would hide this failure.
        if is_expected(small, session) and not is_expected(failure, session):
            small = failure
        observer.shrunk(small)
        return small

    try:
        with using_snapshots():
            shrinker = Shrinker(
                failure.scenario,
                kinds,
                origin=origin,
                max_runs=MAX_RUNS,
                max_total_dispatches=MAX_TOTAL_DISPATCHES,
                is_time_up=observer.stopwatch(seconds) if seconds else None,
                limits=limits,
                differs=partial(runs_differ, kinds=kinds) if failure.kind == "nondeterminism" else None,
                progress=update,
                workers=session.workers,
            )
    except InputError:  # one run of the file does not show the failure
        return failure
    first = shrinker.so_far().scenario
    try:
        with using_snapshots():
            shrunk = shrinker.run()
    except InputError:  # a candidate cannot run at all
        return failure
    except KeyboardInterrupt:
        if shrinker.so_far().scenario != first:
            with ended_by_signals():  # a second Ctrl-C ends these runs too; the earlier report then stays
                observer.interrupted()
                finish(shrinker.so_far())
        raise
    return finish(shrunk)


def with_steps(failure: Failure, origin: Origin, scenario: Scenario) -> Failure:
    """Return a failure with the code of its steps, if it has any. They run again in `scenario` for that."""
    replayed = origin.replayed_in(scenario) if isinstance(origin, DrawnOrigin) else None
    return structs.replace(failure, replayed=replayed)


def _failure_of(scenario: Scenario, before: Failure, kinds: KindRegistry, limits: Limits) -> Failure:
    """Return the failure of a smaller scenario, with its own time and evidence; `before` if it passes.

    The run is cold, unless its processes get the same requests as before. A cold run has confirmed those replies already.
    """
    if before.kind == "nondeterminism":
        return structs.replace(before, scenario=scenario)
    recording = copy(before.recording)
    run = from_recording(recording, partial(simulate, scenario, kinds, limits=limits, catch_abort=True))
    if run.abort is not None:
        aborted = abort_failure(run.abort, scenario, test_id=before.test_id, limits=limits)
        return structs.replace(aborted, recording=recording)
    failure = of_verdicts(
        run.verdicts, run.records, property_name=before.property_name, scenario=scenario, test_id=before.test_id
    )
    if failure is None:
        return before
    return structs.replace(failure, digest=run.digest, recording=recording)
