"""Reads the findings of an example from its finished run: the fault points, and what its faults have done (ruling SV7)."""

from collections import Counter
from collections.abc import Collection, Iterator

from simharness.search.coverage.counters import count
from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import FAULTS
from simharness.services.faults.planned_example import FaultPoint, Findings, PlannedExample
from simharness.services.faults.variant_faults import LISTED_KINDS, faults_for, peers_with_power_loss, variants_at
from simharness.services.shared import world_requests
from simharness.simulator.engine.records import EventRecord, MutationRecord
from simharness.simulator.process_formats.interactions import INTERACTION, Site, interaction_of
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER, TEST_RETURNED
from simharness.simulator.run import Run
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import LatencySpike, Mutation, Restart, kind_of, resolve_targets


def read_findings(planned: PlannedExample, run: Run, effects: Effects, without_files: Collection[str]) -> Findings:
    """Return what a run has shown. The file changes of the services in `without_files` are not fault points."""
    scenario = run.scenario
    assert scenario.test is not None
    findings, service_of = Findings(), scenario.test.service_by_peer()
    timed = list(_visits_in_blocks(run, findings))
    exposed = dict.fromkeys(service_of[peer] for block in findings.blocks for peer in block["peers"])
    counters = count(run.records, scenario, (), effects)  # this also completes `effects`
    points: list[FaultPoint] = []
    if planned.faults:
        findings.has_effect, points = _after_planned_fault(planned, run, effects, timed)
    else:
        findings.has_effect = any(counters[kind] for kind in world_requests.FAULTS)
    if planned.is_baseline:
        points, findings.arguments = [point for _, point in timed], scenario.test.arguments
    active: set[str] = set()
    for point in points:
        visit, block = point.visit, findings.blocks[point.block]
        site, variants = visit.site, variants_at(visit, block, scenario)
        if not (site.is_file and site.service in without_files):
            active.update(service_of[peer] for peer in (visit.peer, visit.other_peer) if peer in block["peers"])
            findings.points += [point._replace(variants=tuple(variants))] if variants else []
        elif variants and site.service not in findings.unlisted_files:
            findings.unlisted_files.append(site.service)
    findings.idle = [service for service in exposed if planned.is_baseline and service not in active]
    kinds = dict.fromkeys(kind for block in findings.blocks for kind in block["faults"])
    findings.unlisted_kinds = [kind for kind in kinds if planned.is_baseline and kind not in LISTED_KINDS]

    applied = [record.mutation for record in run.records if isinstance(record, MutationRecord)]
    restarted = [peer for fault in applied if isinstance(fault, Restart) for peer in fault.peers]
    without_power = [service_of[peer] for peer in peers_with_power_loss(scenario) if peer in restarted]
    findings.can_lose_power = [service_of[peer] for peer in peers_with_power_loss(scenario)]
    findings.has_lost_power = {service: service in without_power for service in exposed}
    findings.longest_outage_ns = max(_outages_ns(applied, run), default=0)
    return findings


def _visits_in_blocks(run: Run, findings: Findings) -> Iterator[tuple[int, FaultPoint]]:
    """Yield each interaction inside a block with its time, still without variants. Enter the test's own events in `findings`."""
    visits, requests, is_open = Counter[Site](), dict[tuple[Site, int], int](), False
    for record in run.records:
        if not isinstance(record, EventRecord):
            continue
        if (visit := interaction_of(record.event)) is not None:
            visits[visit.site] += 1
            nth = requests[visit.site, visit.connection] = visits[visit.site]
            if is_open:
                request = requests.get((visit.site.listed, visit.connection), 0)
                yield record.virtual_time_ns, FaultPoint(visit, nth, request, len(findings.blocks) - 1, ())
        elif record.host_id == TEST_PEER:
            kind = record.event["kind"]
            findings.has_returned |= kind == TEST_RETURNED
            findings.blocks += [dict(record.event)] if kind == FAULTS_BEGAN else []
            is_open = kind == FAULTS_BEGAN or (is_open and kind != FAULTS_ENDED)


def _after_planned_fault(
    planned: PlannedExample, run: Run, effects: Effects, timed: list[tuple[int, FaultPoint]]
) -> tuple[bool, list[FaultPoint]]:
    """Tell whether the last fault of an example had an effect. If it is the only one, also return the next visit of each site."""
    last_fault, scenario = planned.faults[-1], run.scenario
    visit_ns = next(
        (at_ns for at_ns, point in timed if (point.visit, point.nth) == (last_fault.visit, last_fault.nth)), None
    )
    if visit_ns is None:  # the run has not repeated its baseline, as when a test keeps state in real files
        return False, []
    entry, kinds = faults_for(*last_fault, scenario)[0], {peer.id: peer.kind for peer in scenario.peers}
    fault = resolve_targets(entry.mutation, visit_ns + entry.after.delay_ns, last_fault.visit.peer, kinds)[0]
    following: dict[Site, FaultPoint] = {}
    for at_ns, point in timed:
        if at_ns > fault.at_ns and len(planned.faults) == 1:
            following.setdefault(point.visit.site, point)
    has_effect = fault.at_ns <= run.termination.at_ns and FAULTS[kind_of(fault)].effect(fault, effects)
    return bool(has_effect), list(following.values())


def _outages_ns(applied: list[Mutation], run: Run) -> Iterator[int]:
    """Yield how long each fault of the search has stopped a service or its messages. One by hand hits only one moment."""
    events = [record for record in run.records if isinstance(record, EventRecord)]
    triggers_ns = {record.virtual_time_ns for record in events if record.event["kind"] in (INTERACTION, FAULTS_BEGAN)}
    for index, fault in enumerate(applied):
        is_triggered = any(
            type(entry.mutation) is type(fault) and fault.at_ns - entry.after.delay_ns in triggers_ns
            for entry in run.scenario.triggered
        )
        if is_triggered and kind_of(fault) in LISTED_KINDS and not isinstance(fault, LatencySpike):
            ended = (later.at_ns for later in applied[index + 1 :] if ends(later, fault, run.scenario))
            yield min(next(ended, fault.over_ns()), run.termination.at_ns) - fault.at_ns
