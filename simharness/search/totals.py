"""Adds judged examples to the totals of their search. Both new examples and replayed known failures count."""

from simharness.search.coverage.counters import injected_kinds
from simharness.search.coverage.vacuity import add_goals
from simharness.search.judge_run import Example, ExampleResult
from simharness.search.result import SearchResult
from simharness.simulator.scenario.assertions import worst_outcome
from simharness.support.canonical_json import compact


def add_to_stats(stats: SearchResult, example: Example, result: ExampleResult) -> None:
    """Add the verdicts, counters, hits and goals of an example to the result of its search."""
    scenario = example.run.scenario
    for verdict in result.verdicts:
        stats.counts.outcomes[verdict.outcome] += 1
        stats.rows.append(compact({"example": stats.counts.examples, "seed": scenario.seed, **verdict.as_json()}))
    stats.counters.update(result.counters)
    stats.hits.add(example.effects, scenario)
    stats.exposed_peers |= dict.fromkeys(example.exposed_peers)
    # The scenario lacks the faults that a test injects itself, and the run lacks those that it never reached.
    stats.injected.update(injected_kinds(scenario), (fault.kind for fault in example.effects.mutations))
    add_goals(stats.goals, result.goals)
    if result.failure is not None:
        stats.counts.failing_examples += 1
        if worst_outcome(result.verdicts) != "Fail":  # aborts and nondeterminism have no verdict
            stats.counts.outcomes["Fail"] += 1
