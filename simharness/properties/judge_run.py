"""Judges a run, and repeats it on request."""

from collections import Counter
from collections.abc import Sequence

import msgspec

from simharness.assertions.evaluation import plain
from simharness.contracts.assertions import Verdict
from simharness.contracts.host import KindRegistry
from simharness.contracts.scenario import Scenario
from simharness.core.canonical_json import compact
from simharness.core.errors import EngineAbort
from simharness.properties.coverage import count
from simharness.properties.effects import Effects
from simharness.properties.failures import Failure, of_verdicts
from simharness.properties.session_options import Ledger
from simharness.scenario.emit import emit
from simharness.scenario.loader import loads
from simharness.simulation import Run, first_difference, simulate


class Conclusion(msgspec.Struct, frozen=True):
    """The result of one run."""

    verdicts: tuple[Verdict, ...]
    counters: Counter[str]
    failure: Failure | None


def conclude(
    played: Run,
    kinds: KindRegistry,
    *,
    again: bool,
    delays: Effects,
    test_id: str,
) -> Conclusion:
    """Judge a run.

    Args:
        played: The run.
        kinds: The registry of its host kinds.
        again: Run its scenario file again, even without a failure.
        delays: The effects that were counted during the run.
        test_id: The test it belongs to.
    """
    scenario, records = played.scenario, played.records
    about = {"property_name": scenario.name, "scenario": scenario, "test_id": test_id}
    verdicts = played.verdicts
    counters = count(records, scenario, verdicts, delays)
    digest = played.digest if again else ""
    failure = of_verdicts(verdicts, records, digest=digest, **about)
    if again or failure is not None:
        difference = first_difference_again(played, kinds)
        if difference is not None:
            failure = diverged(scenario, tuple(difference.splitlines()), test_id=test_id)
    return Conclusion(verdicts, counters, failure)


def first_difference_again(played: Run, kinds: KindRegistry) -> str | None:
    """Run the scenario file of a run and return where the events differ, None if they are the same."""
    try:
        second = simulate(loads(emit(played.scenario), kinds, name=played.scenario.name), kinds)
    except EngineAbort as abort:
        return f"the second run was aborted: {abort}"
    return None if second.digest == played.digest else first_difference(played.records, second.records)


def diverged(scenario: Scenario, evidence: tuple[str, ...], *, test_id: str) -> Failure:
    """Return the failure of a scenario whose runs differ."""
    return Failure(
        kind="nondeterminism",
        headline=f"two runs of one scenario differ in {scenario.name}",
        evidence=evidence,
        property_name=scenario.name,
        scenario=scenario,
        test_id=test_id,
    )


def aborted(abort: EngineAbort, scenario: Scenario, *, test_id: str) -> Failure:
    """Return the failure of an aborted run."""
    return Failure(
        kind="engine_abort",
        headline=f"{abort} in {scenario.name}",
        property_name=scenario.name,
        scenario=scenario,
        test_id=test_id,
    )


def add_to_ledger(ledger: Ledger, seed: int, conclusion: Conclusion) -> None:
    """Add one run to the ledger of its property: a row for each verdict, the outcomes, the counters."""
    for verdict in conclusion.verdicts:
        ledger.outcomes[verdict.outcome] += 1
        ledger.rows.append(compact({"example": ledger.examples, "seed": seed, **plain(verdict)}))
    ledger.counters.update(conclusion.counters)
    if conclusion.failure is not None:
        ledger.failures[conclusion.failure.kind] = conclusion.failure
        ledger.diverged |= conclusion.failure.kind == "nondeterminism"


def outcomes(verdicts: Sequence[Verdict]) -> Counter[str]:
    """Return how many verdicts have each outcome."""
    return Counter(verdict.outcome for verdict in verdicts)
