"""Read from a finished run where faults could strike, and what the injected faults did.

`ExampleJob` calls `read_findings` after each run, and the planner chooses later examples from the
result. A *site* is a class of similar interactions, such as `POST /orders` from the test to `api`,
and a *visit* is one occurrence of a site. A visit inside a `world.faults` block is a *fault point*.
A *baseline* is a run without faults.

A *variant* is a way in which a point can go wrong, such as a lost reply. A block is represented by
its `FaultsBegan` event, which lists the allowed kinds (`faults`) and the peers they may hit (`peers`).

Which points we report depends on the example:

- A baseline reports all points that allow a fault. The planner then lists each variant at each point.
  In a cluster, the isolation of each member replaces the messages between servers.
- A run with one planned fault reports each site's first visit after that fault, so that the planner
  can aim a second fault at the recovery.
- A run with two planned faults, or with random faults, reports no points.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from simharness.processes.shared.interactions import INTERACTION, Interaction, RequestEffect, Site, interaction_of
from simharness.processes.shared.service_events import (
    FAULTS_BEGAN,
    FAULTS_ENDED,
    TEST_PEER,
    TEST_RETURNED,
    WORKLOAD_ENDED,
)
from simharness.search.coverage.counters import count
from simharness.search.faults.effects import Effects
from simharness.services.faults.clusters import cluster_of, isolations
from simharness.services.faults.failovers import failovers_ns, outline_of_workload
from simharness.services.faults.planned_example import FaultPoint, Findings, Outline, PlannedExample, PlannedFault
from simharness.services.faults.variant_faults import LISTED_KINDS, faults_for, peers_with_power_loss, variants_at
from simharness.services.reach import reach_of
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.service_table import table_of
from simharness.simulator.engine.records import EventRecord, MutationRecord
from simharness.simulator.run import Run
from simharness.simulator.scenario.fault_ends import repair_ns
from simharness.simulator.scenario.faults.network import LatencySpike
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import resolve_targets


class _TimedPoint(NamedTuple):
    at_ns: int
    point: FaultPoint


def read_findings(planned: PlannedExample, run: Run, effects: Effects, without_files: Collection[str]) -> Findings:
    """Return what the planner needs to know about a finished run.

    File changes of the services in `without_files` do not become fault points.
    """
    scenario = run.scenario
    findings, timed_points = _scan_events(run)
    # A fault has an effect if it disturbed something, as when a partition drops a message. `count`
    # completes `effects`, so it must come first.
    count(run.records, scenario, (), effects)

    if planned.faults:
        fault = _resolve_fault(planned.faults[-1], scenario, timed_points)
        if fault is not None:
            was_applied = fault.at_ns <= run.termination.at_ns
            findings.has_effect = was_applied and bool(fault.count_effects(effects))
            if len(planned.faults) == 1:
                _add_points(findings, _first_visits_after(fault.at_ns, timed_points), scenario, without_files)
    else:
        findings.has_effect = any(not fault.is_end(scenario) for fault in effects.effective)

    if planned.is_baseline:
        points = [timed.point for timed in timed_points]
        cluster = cluster_of([point.visit for point in points], findings.blocks, scenario)
        sites = tuple([_count_sites(points, index, block["peers"]) for index, block in enumerate(findings.blocks)])
        findings.outline = Outline(cluster, _work_times_ns(run), outline_of_workload(effects, cluster), sites)
        findings.isolations = list(isolations(cluster, findings.blocks))
        listed_points = [point for point in points if not _is_between_servers(point.visit, cluster)]
        _add_points(findings, listed_points, scenario, without_files)
        _add_baseline_summary(findings, points, scenario, without_files)
    if planned.outline.workload is not None:
        findings.failovers_ns = list(failovers_ns(effects, planned.outline.cluster))
    _add_outage_summary(findings, run)
    findings.reach = reach_of(run)
    return findings


def _count_sites(points: Sequence[FaultPoint], block: int, exposed: Collection[str]) -> int:
    visits = [point.visit for point in points if point.block == block and point.visit.peer != point.visit.other_peer]
    hittable = [visit for visit in visits if visit.peer in exposed or visit.other_peer in exposed]
    return len({visit.site for visit in hittable if visit.effect is not RequestEffect.ROUTINE})


def _scan_events(run: Run) -> tuple[Findings, list[_TimedPoint]]:
    """Return findings with `blocks` and `has_returned` set, and the fault points without their variants."""
    findings = Findings()
    timed_points = []
    visit_counts = Counter[Site]()
    latest_nth: dict[tuple[Site, int], int] = {}  # by site and connection
    is_in_block = False
    for record in run.records:
        if not isinstance(record, EventRecord):
            continue
        visit = interaction_of(record.event)
        if visit is not None:
            visit_counts[visit.site] += 1
            nth = visit_counts[visit.site]
            latest_nth[visit.site, visit.connection] = nth
            if is_in_block:
                # For a reply, `listed` is the site of its request.
                request_nth = latest_nth.get((visit.site.listed, visit.connection), 0)
                point = FaultPoint(visit, nth, request_nth, block=len(findings.blocks) - 1, variants=())
                timed_points.append(_TimedPoint(record.virtual_time_ns, point))
        elif record.host_id == TEST_PEER:
            kind = record.event["kind"]
            if kind == FAULTS_BEGAN:
                findings.blocks.append(dict(record.event))
                is_in_block = True
            elif kind == FAULTS_ENDED:
                is_in_block = False
            elif kind == TEST_RETURNED:
                findings.has_returned = True
    return findings, timed_points


def _work_times_ns(run: Run) -> tuple[int, ...]:
    """Return how long the body of each block took."""
    events = [record for record in run.records if isinstance(record, EventRecord) and record.host_id == TEST_PEER]
    starts_ns = [record.virtual_time_ns for record in events if record.event["kind"] == FAULTS_BEGAN]
    ends_ns = [record.virtual_time_ns for record in events if record.event["kind"] == WORKLOAD_ENDED]
    return tuple([end_ns - start_ns for start_ns, end_ns in zip(starts_ns, ends_ns, strict=False)])


def _is_between_servers(visit: Interaction, cluster: Collection[str]) -> bool:
    return visit.peer != visit.other_peer and visit.peer in cluster and visit.other_peer in cluster


def _resolve_fault(planned: PlannedFault, scenario: Scenario, timed_points: list[_TimedPoint]) -> Mutation | None:
    """Return a planned fault with its actual time and target, or None if the run missed its fault point.

    A run can differ from its baseline if, for example, the test keeps state in real files.
    """
    for at_ns, point in timed_points:
        if point.visit == planned.visit and point.nth == planned.nth:
            entry, *_repairs = faults_for(planned.variant, planned.visit, planned.nth, planned.block, scenario)
            host_kinds = {peer.id: peer.kind for peer in scenario.peers}
            fault_ns = at_ns + entry.after.delay_ns
            # As the engine does, replace the placeholder for the visit's sender with the actual peer.
            return resolve_targets(entry.mutation, fault_ns, planned.visit.peer, host_kinds)[0]
    return None


def _first_visits_after(time_ns: int, timed_points: list[_TimedPoint]) -> list[FaultPoint]:
    first_by_site: dict[Site, FaultPoint] = {}
    for at_ns, point in timed_points:
        if at_ns > time_ns:
            first_by_site.setdefault(point.visit.site, point)
    return list(first_by_site.values())


def _is_excluded(site: Site, without_files: Collection[str]) -> bool:
    return site.is_file and site.service in without_files


def _add_points(
    findings: Findings, points: list[FaultPoint], scenario: Scenario, without_files: Collection[str]
) -> None:
    """Add each point at which its block allows a fault, together with the possible variants."""
    for point in points:
        variants = variants_at(point.visit, findings.blocks[point.block], scenario)
        if not variants:
            continue
        site = point.visit.site
        if not _is_excluded(site, without_files):
            findings.points.append(point._replace(variants=tuple(variants)))
        elif site.service not in findings.unlisted_files:
            findings.unlisted_files.append(site.service)


def _add_baseline_summary(
    findings: Findings, points: list[FaultPoint], scenario: Scenario, without_files: Collection[str]
) -> None:
    """Add a baseline's arguments, and the services and fault kinds that its fault list does not cover."""
    findings.arguments = table_of(scenario).arguments

    service_of = table_of(scenario).service_by_peer()
    active_services: set[str] = set()
    for point in points:
        visit = point.visit
        if not _is_excluded(visit.site, without_files):
            exposed_peers = findings.blocks[point.block]["peers"]
            active_services.update(service_of[peer] for peer in (visit.peer, visit.other_peer) if peer in exposed_peers)
    findings.idle = [service for service in _exposed_services(findings, service_of) if service not in active_services]

    allowed_kinds = dict.fromkeys(kind for block in findings.blocks for kind in block["faults"])
    findings.unlisted_kinds = [kind for kind in allowed_kinds if kind not in (*LISTED_KINDS, OperatorAction.kind)]


def _add_outage_summary(findings: Findings, run: Run) -> None:
    """Add which services lost power, and how long the longest outage lasted."""
    service_of = table_of(run.scenario).service_by_peer()
    applied = [record.mutation for record in run.records if isinstance(record, MutationRecord)]
    restarted_peers = [peer for fault in applied if isinstance(fault, Restart) for peer in fault.peers]
    power_loss_peers = peers_with_power_loss(run.scenario)
    lost_power = [service_of[peer] for peer in power_loss_peers if peer in restarted_peers]
    findings.can_lose_power = [service_of[peer] for peer in power_loss_peers]
    findings.has_lost_power = {service: service in lost_power for service in _exposed_services(findings, service_of)}
    findings.longest_outage_ns = max(_outages_ns(applied, run), default=0)


def _exposed_services(findings: Findings, service_of: Mapping[str, str]) -> list[str]:
    """Return the services that faults may hit in at least one block."""
    return list(dict.fromkeys(service_of[peer] for block in findings.blocks for peer in block["peers"]))


def _outages_ns(applied: list[Mutation], run: Run) -> Iterator[int]:
    """Yield how long each fault chosen by the search stopped a service or its messages.

    Faults that the test injects itself, as with `world.kill`, are left out: they always strike at
    the same point, so they say little about what the search has covered.
    """
    events = [record for record in run.records if isinstance(record, EventRecord)]
    triggers_ns = {record.virtual_time_ns for record in events if record.event["kind"] in (INTERACTION, FAULTS_BEGAN)}
    for index, fault in enumerate(applied):
        # The search's faults are the triggered ones. We recognise them by their class and their time.
        is_triggered = any(
            type(entry.mutation) is type(fault) and fault.at_ns - entry.after.delay_ns in triggers_ns
            for entry in run.scenario.triggered
        )
        is_outage = kind_of(fault) in LISTED_KINDS and not isinstance(fault, LatencySpike)
        if is_triggered and is_outage:
            end_ns = repair_ns(fault, applied[index + 1 :], run.scenario, default=fault.over_ns())
            yield min(end_ns, run.termination.at_ns) - fault.at_ns
