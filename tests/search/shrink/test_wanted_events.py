"""A run whose only result is its verdicts builds no event that they do not need."""

import pytest
from msgspec.structs import replace

from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.run import MemorySink, engine_for
from tests.scenario_library.library import FILES, KINDS, declared

FLAP = "reproduction/gossip_flap.toml"


def results(engine, evaluator: StreamingEvaluator) -> tuple:
    end = engine.run()
    verdicts = evaluator.close(end.at_ns, cut=end.reason == "early")
    times = [(verdict.outcome, [item.virtual_time_ns for item in verdict.evidence]) for verdict in verdicts]
    return end, engine.dispatches, engine.applied_triggers(), times


@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
def test_verdicts_are_those_of_a_run_with_all_events(name: str) -> None:
    """Shrinking keeps one assertion, so each file runs with only its first one."""
    scenario = replace(declared(name), assertions=declared(name).assertions[:1])
    evaluator = StreamingEvaluator(scenario)
    whole = results(engine_for(scenario, KINDS, MemorySink(), evaluator=evaluator), evaluator)
    evaluator = StreamingEvaluator(scenario)
    sparse = engine_for(scenario, KINDS, MemorySink(), evaluator=evaluator, wanted_events=evaluator.wanted_events())
    assert results(sparse, evaluator) == whole


@pytest.mark.parametrize("kind", ["SwimTransition", "MessageSent", "MessageReceived"])
def test_only_the_wanted_events_are_built(kind: str) -> None:
    scenario = replace(declared(FLAP), duration_ns=3 * 10**9, assertions=(EventCount(event_kind=kind, max=0),))

    def events(wanted: frozenset[str] | None) -> list:
        sink = MemorySink()
        engine_for(scenario, KINDS, sink, wanted_events=wanted).run()
        return [one.event for one in sink.records if type(one) is EventRecord and one.kind_tag == "swim"]

    wanted = events(StreamingEvaluator(scenario).wanted_events())
    assert wanted == [event for event in events(None) if event["kind"] == kind] != []


def test_a_check_of_a_user_reads_all_events() -> None:
    assert StreamingEvaluator(declared("raft/forgotten_vote.toml")).wanted_events() is None
