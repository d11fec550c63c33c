"""Judges a run record by record, to compare that with the verdicts of its bundle."""

from collections.abc import Iterable, Sequence

from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.engine.execution import Termination
from simharness.simulator.engine.records import Record
from simharness.simulator.run import Ordered
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.scenario import Scenario


def stream(scenario: Scenario, records: Iterable[Record], termination: Termination) -> tuple[Verdict, ...]:
    """Judge the records in the order of emission, as during a run."""
    evaluator = StreamingEvaluator(scenario)
    for record in records:
        evaluator.observe(record)
    return evaluator.close(termination.at_ns, cut=termination.reason != "duration")


def disagreements(
    ordered: Ordered, post_run: Sequence[Verdict], streaming: Sequence[Verdict]
) -> list[tuple[Verdict, Verdict]]:
    """Return the pairs of verdicts that differ in outcome, or in time or record of their evidence."""
    differing = []
    for late, early in zip(post_run, streaming, strict=True):
        meant = [(item.virtual_time_ns, _running_name(item.event_or_snapshot_ref, ordered)) for item in late.evidence]
        shown = [(item.virtual_time_ns, item.event_or_snapshot_ref) for item in early.evidence]
        if late.outcome != early.outcome or shown != meant:
            differing.append((late, early))
    return differing


def _running_name(reference: str, ordered: Ordered) -> str:
    """Convert a record reference of a bundle to the form that is used during a run."""
    file, _, line = reference.partition(":")
    if line:
        return f"record:{ordered.events[int(line)].sequence}"
    for record, number in ordered.snapshots:
        if file == f"snapshots/{record.host_id}/{number}.json":
            return f"record:{record.sequence}"
    return reference
