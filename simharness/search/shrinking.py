"""Connect the shrinker to a running search.

The shrinker in `shrink/` knows only scenarios. `Judge` calls `shrink_failure`, which runs it with
the limits of a search and turns its results back into `Failure` objects. The session's observer
receives every improvement at once, so the best scenario so far survives an interrupt.

Shrinking must never lose a failure. The original is kept if the shrinker cannot reproduce it, if
the result passes its confirming run, or if only the result matches the test's `xfail` marker.

For speed, candidates may resume their programs from process snapshots. A user's replay starts them
from scratch, so the result is confirmed without snapshots. Its *provenance* records how the
scenario was drawn, and must be updated whenever the scenario changes.
"""

from copy import copy
from functools import partial
from typing import Final

from msgspec import structs

from simharness.search.distinct_failures import DistinctFailures, is_expected
from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.failures import NONDETERMINISM, Failure
from simharness.search.judge_run import abort_failure, rerun_and_diff, run_for_effects
from simharness.search.session_options import Session
from simharness.search.shrink.origin import Origin
from simharness.search.shrink.shrinker import NOT_CONFIRMED, Progress, Shrinker, Shrunk
from simharness.search.verdict_failure import failure_from_verdicts
from simharness.simulator.engine.execution import Limits
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.external_peers import (
    may_use_snapshots,
)
from simharness.simulator.run import simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError
from simharness.support.process_state import ended_by_signals
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.recording import from_recording

MAX_RUNS: Final = 1_000
MAX_TOTAL_DISPATCHES: Final = 2_000_000
"""The limits of one shrink. Two million dispatches take about half a minute, and each minute of a time limit allows as many."""
_NEAREST_PASSES: Final = 3
"""A report needs one, but the test may have rejected it."""
_RERUNS: Final = 4
"""How many pairs of runs to compare, since nondeterminism may not show every time."""


@using_snapshots(is_on=False)
def runs_differ(scenario: Scenario, kinds: KindRegistry) -> bool:
    """Tell whether two runs of a scenario differ, in any of a few attempts."""
    return any(rerun_and_diff(simulate(scenario, kinds), kinds) is not None for _ in range(_RERUNS))


def shrink_failure(failure: Failure, origin: Origin, session: Session, limits: Limits) -> Failure:
    """Return the smallest form of a failure that the shrinker finds within its limits.

    Args:
        failure: The failing example.
        origin: The source of other scenarios that the property could have drawn.
        session: Its observer is notified, and its options limit the real time.
        limits: The property's limits of one run.
    """
    kinds = session.kinds
    observer = session.observer
    options = session.options
    best = failure
    has_settings = bool(origin.drawn_settings)
    if failure.scenario.test is None:  # the search of a service test has begun the series already
        session.workers.begin_with(failure.scenario, kinds)

    limits_seconds = (options.shrink_seconds, options.large_shrink_seconds)
    stopwatches = {seconds: observer.stopwatch(seconds) for seconds in limits_seconds if seconds}

    minutes = max(1, (options.seconds_to_shrink(failure.scenario) or 0) // 60)

    def is_time_up() -> bool:
        seconds = (has_settings and options.large_shrink_seconds) or options.seconds_to_shrink(best.scenario)
        return stopwatches[seconds]() if seconds else False

    def report_progress(progress: Progress) -> None:
        nonlocal best, has_settings
        has_settings = bool(progress.origin.drawn_settings)
        if progress.best != best.scenario:
            # Fresh evidence costs an extra run, so only the final scenario gets it.
            best = structs.replace(best, scenario=progress.best, cited=(), evidence=(), digest="")
            best = best.with_discovery(provenance=progress.origin.provenance(progress.best))
        observer.shrinking(best, progress.percent)

    try:
        with using_snapshots():
            shrinker = Shrinker(
                failure.scenario,
                kinds,
                origin=origin,
                max_runs=MAX_RUNS,
                max_total_dispatches=MAX_TOTAL_DISPATCHES * minutes,
                is_time_up=is_time_up,
                limits=limits,
                differs=partial(runs_differ, kinds=kinds) if failure.kind == NONDETERMINISM else None,
                progress=report_progress,
                workers=session.workers,
            )
    except InputError:  # one run of the file does not show the failure
        return failure
    initial_scenario = shrinker.so_far().scenario
    try:
        with using_snapshots():
            shrunk = shrinker.run()
    except InputError:  # a candidate cannot run at all
        return failure
    except KeyboardInterrupt:
        if shrinker.so_far().scenario != initial_scenario:
            with ended_by_signals():  # a second Ctrl-C ends these runs too; the earlier report then stays
                observer.interrupted()
                _report_shrunk(failure, shrinker.so_far(), shrinker, session, limits)
        raise
    return _report_shrunk(failure, shrunk, shrinker, session, limits)


def _report_shrunk(original: Failure, shrunk: Shrunk, shrinker: Shrinker, session: Session, limits: Limits) -> Failure:
    """Build the final failure from the shrinker's result, pass it to the observer and return it."""
    origin = shrinker.best.origin
    confirmed = _confirm_failure(shrunk.scenario, original, session.kinds, limits)
    if confirmed is None:
        failure = original
        if may_use_snapshots(original.scenario):
            session.stats(original.property_name).notes.append(NOT_CONFIRMED)
    else:
        failure = structs.replace(confirmed, discovery=original.discovery)
        failure = failure.with_discovery(provenance=origin.provenance(confirmed.scenario))
    failure = failure.with_discovery(can_shrink_more=original.shown_by_file and not shrunk.complete)
    if failure.scenario.test is not None and failure.shown_by_file:
        failure = structs.replace(failure, nearest_passes=tuple(shrinker.nearest_passes(_NEAREST_PASSES)))
    # Hypothesis' shrinker drops the notes of the steps, so run them once more.
    failure = with_steps(failure, origin, shrinker.best.scenario)
    # Shrinking may change the message. An `xfail` marker that expects only the new message must
    # not hide the original failure.
    if is_expected(failure, session) and not is_expected(original, session):
        failure = original
    session.observer.shrunk(failure)
    # Store it here, so that the result names the right folder after Ctrl-C too.
    DistinctFailures(session, original.property_name).store(failure)
    return failure


def with_steps(failure: Failure, origin: Origin, scenario: Scenario) -> Failure:
    """Replay a state machine's steps in `scenario`, and attach their code to the failure for its report."""
    replayed = origin.replayed_in(scenario) if isinstance(origin, DrawnOrigin) else None
    return structs.replace(failure, replayed=replayed)


def _confirm_failure(scenario: Scenario, original: Failure, kinds: KindRegistry, limits: Limits) -> Failure | None:
    """Run a shrunk scenario, and return its failure with fresh evidence, or None if it passes.

    This run uses no process snapshots. If the processes get the same requests as in the original
    run, their recorded replies are reused, since a run without snapshots has confirmed them.
    """
    if original.kind == NONDETERMINISM:
        return structs.replace(original, scenario=scenario)
    recording = copy(original.recording)
    run, effects = from_recording(recording, partial(run_for_effects, scenario, kinds, limits))
    if run.abort is not None:
        aborted = abort_failure(run.abort, scenario, test_id=original.test_id, limits=limits)
        return structs.replace(aborted, recording=recording, effects=effects)
    failure = failure_from_verdicts(
        run.verdicts, run.records, property_name=original.property_name, scenario=scenario, test_id=original.test_id
    )
    if failure is None:
        return None
    return structs.replace(failure, digest=run.digest, recording=recording, effects=effects)
