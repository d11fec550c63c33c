"""Shrinker passes for the table `[test.workload]`. A long example must get short early, or each candidate is slow."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from simharness.processes.shared.service_events import FAULTS_BEGAN
from simharness.services.shared.service_table import WorkloadPace, pace_of, with_pace
from simharness.simulator.checks.histories.operations import EVENT
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import WORKLOAD_FAILED
from simharness.simulator.plugins.driver_kind import Landmarks
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.support.units import NS_PER_S


def landmarks_of(events: Sequence[EventRecord]) -> Landmarks:
    """Find the last block of a run, and the last event of the operations that prove a workload's violation."""
    began_ns = max([record.virtual_time_ns for record in events if record.event["kind"] == FAULTS_BEGAN], default=0)
    proof = [id_ for record in events if record.event["kind"] == WORKLOAD_FAILED for id_ in record.event["operations"]]
    cited = [record for record in events if record.event["kind"] == EVENT and record.event.get("id") in proof]
    return Landmarks(began_ns, cited[-1].virtual_time_ns if cited else None)


def without_old_start(scenario: Scenario) -> Iterator[Scenario]:
    """Let the faults begin right after the warm-up."""
    if pace_of(scenario).age_ns:
        yield _with_shorter_pace(scenario, replace(pace_of(scenario), age_ns=0))


def with_less_work(scenario: Scenario, aimed: Mapping[Triggered, Mutation], landmarks: Landmarks) -> Scenario:
    """End the workload soon after the start of its last fault. `aimed` and `landmarks` come from a similar run."""
    pace = pace_of(scenario)
    last_start_ns = 0
    for entry in scenario.triggered:
        if entry.mutation.is_end(scenario):
            continue
        if entry.after.event == FAULTS_BEGAN:
            last_start_ns = max(last_start_ns, entry.after.delay_ns)
        elif entry in aimed:
            last_start_ns = max(last_start_ns, aimed[entry].at_ns - landmarks.began_ns)
        else:
            return scenario
    # The clients also work until the system has recovered, so the next whole second is enough.
    work_ns = (last_start_ns // NS_PER_S + 1) * NS_PER_S
    return _with_shorter_pace(scenario, replace(pace, work_ns=work_ns)) if work_ns < pace.work_ns else scenario


def _with_shorter_pace(scenario: Scenario, pace: WorkloadPace) -> Scenario:
    saved_ns = pace_of(scenario).length_ns - pace.length_ns
    duration_ns = scenario.duration_ns - saved_ns if scenario.duration_ns > saved_ns else scenario.duration_ns
    return replace(with_pace(scenario, pace), duration_ns=duration_ns)
