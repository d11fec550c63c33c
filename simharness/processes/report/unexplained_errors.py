"""Choose the program error that heads the report of a scenario file.

Only a service test ignores the errors that a fault explains. In other runs, every unhandled error fails the assertion "no
program fails", which cites the first. That is often a harmless lost connection during a fault, and
the bug shows only later. So a report begins with the first error that no fault explains.

An error counts as *explained* if it is an outage error soon after a fault that can cause it, by the
rules of `processes/outages.py`. We assume that all peers talk to each other, and ignore disk corruption.
This is a guess, so it changes only the report, and never the stored verdict.
"""

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from simharness.processes.outages import Outages
from simharness.processes.report.program_report import IS_EXPLAINED, program_report
from simharness.processes.shared.service_events import CHECK_BEGAN
from simharness.report.story.error_report import ErrorReport
from simharness.simulator.checks.claims import forbids_program_failures, suggests_hang
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.simulator.scenario.checks import Event, Trace


def report_errors(trace: Trace, verdicts: Sequence[Verdict], *, is_brief: bool, cites_first_error: bool) -> ErrorReport:
    """Implement the hook `report_errors`."""
    events = list(trace.events) if cites_first_error else _mark_explained(trace)
    peer_events = [(event.host, event.event) for event in events]
    if is_brief:
        lines = program_report(peer_events, is_hang=any(map(suggests_hang, verdicts)))
    else:
        # The threads of a consistency check are idle at the end, so the brief report is enough.
        lines = program_report(peer_events, is_brief=bool(trace.of_kind(CHECK_BEGAN)))
    return ErrorReport([_citing_unexplained(verdict, events) for verdict in verdicts], lines)


def _mark_explained(trace: Trace) -> list[Event]:
    """Return the events, with the field `IS_EXPLAINED` in each explained error. If all errors are explained, mark none."""
    events = list(trace.events)
    failures = trace.of_kind(PROGRAM_FAILED)
    if trace.scenario.test is not None or not failures:
        return events
    outages = Outages(trace.scenario)
    for peer, other in pairwise(trace.scenario.peers):  # a chain is enough, because indirect contacts count
        outages.add_contact(peer.id, other.id)
    mutations = trace.applied_mutations()
    explained = {
        failure.number
        for failure in failures
        if outages.judge(str(failure.host), failure.event, mutations, failure.at_ns)["kind"] != PROGRAM_FAILED
    }
    if len(explained) == len(failures):
        return events
    return [
        event._replace(event={**event.event, IS_EXPLAINED: True}) if event.number in explained else event
        for event in events
    ]


def _citing_unexplained(verdict: Verdict, events: list[Event]) -> Verdict:
    """Return a verdict as a report shows it. `events` come from `_mark_explained`."""
    if verdict.outcome != "Fail" or not forbids_program_failures(verdict.parameters):
        return verdict
    peer = verdict.parameters.get("peer")
    for event in events:
        if event.kind == PROGRAM_FAILED and peer in (None, event.host) and IS_EXPLAINED not in event.event:
            evidence = Evidence(event.at_ns, f"events.ndjson:{event.number}")
            return replace(verdict, evidence=(evidence,), failing=evidence)
    return verdict
