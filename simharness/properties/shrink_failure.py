"""Shrinks the failing example of a property as a scenario file, without Hypothesis.

Hypothesis shrinks the choices that led to an example. It cannot keep a fault in place when an earlier one is removed, so it needs
many more runs.
"""

from typing import Final

from msgspec.structs import replace

from simharness.model.errors import InputError
from simharness.model.execution import Limits
from simharness.model.host import KindRegistry
from simharness.model.scenario import Scenario
from simharness.properties.failures import Failure, of_verdicts
from simharness.properties.judge_run import aborted, first_difference_again
from simharness.properties.session_options import Session
from simharness.run import simulate
from simharness.shrink.origin import Origin
from simharness.shrink.shrinker import Progress, Shrinker

MAX_RUNS: Final = 1_000
MAX_TOTAL_DISPATCHES: Final = 2_000_000
"""The limits of one shrink. Two million dispatches take about half a minute."""
_RERUNS: Final = 4
"""How often a scenario is run twice, to see a difference that appears in some runs only."""


def shrink_failure(failure: Failure, origin: Origin, session: Session, limits: Limits) -> Failure:
    """Return the failure with a smaller scenario, as far as the limits allow. The observer gets every smaller one.

    Args:
        failure: The failing example.
        origin: What the property could have drawn instead.
        session: Its observer is notified.
        limits: The property's limits of one run.
    """
    kinds, best = session.kinds, failure

    def update(progress: Progress) -> None:
        nonlocal best
        if progress.best != best.scenario:
            best = _judged(progress.best, best, kinds, limits)
        session.observer.shrinking(best, progress.percent)

    def differs(scenario: Scenario) -> bool:
        return any(first_difference_again(simulate(scenario, kinds), kinds) is not None for _ in range(_RERUNS))

    try:
        shrunk = Shrinker(
            failure.scenario,
            kinds,
            origin=origin,
            max_runs=MAX_RUNS,
            max_total_dispatches=MAX_TOTAL_DISPATCHES,
            limits=limits,
            differs=differs if failure.kind == "nondeterminism" else None,
            progress=update,
        ).run()
    except InputError:  # one run of the file does not show the failure
        return failure
    except KeyboardInterrupt:
        session.observer.interrupted(best)
        raise
    small = _judged(shrunk.scenario, best, kinds, limits)
    return replace(small, can_shrink_more=small.shown_by_file and not shrunk.complete)


def _judged(scenario: Scenario, before: Failure, kinds: KindRegistry, limits: Limits) -> Failure:
    """Return the failure of a smaller scenario, with its own time and evidence."""
    if before.kind == "nondeterminism":
        return replace(before, scenario=scenario)
    played = simulate(scenario, kinds, limits=limits, catch_abort=True)
    if played.abort is not None:
        return aborted(played.abort, scenario, test_id=before.test_id, limits=limits)
    about = {"property_name": before.property_name, "scenario": scenario, "test_id": before.test_id}
    return of_verdicts(played.verdicts, played.records, digest=played.digest, **about) or before
