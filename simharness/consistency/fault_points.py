"""Find the points at which a trial can hold or disturb a request, and build the fault for one of them.

A *site* is an operation of a service, such as `UPDATE orders`, and a *visit* is one execution of it.
A *point* is a visit with a fault to inject there. A *hold* pauses a request, so that another can overtake it.

The points come from the visits of a serial run. A trial is identical to that run up to its fault, so
it reaches the same visit. This module finds every point, so that a saved trial can be replayed.
`trial_listing.py` chooses those that a search tries.

There are three tests for a write:

- `effect.can_write`: the operation writes or may write, as a script does. This also holds for its reply.
- `Visit.is_write`: the same, but without replies.
- `effect is RequestEffect.WRITE`: the operation is known to write. This too holds for its reply.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from simharness.consistency.findings.trial_log import table_name
from simharness.consistency.observation import Observation, Visit
from simharness.consistency.order import Order
from simharness.consistency.script import CheckOptions, Pacing
from simharness.consistency.serial_runs import SerialRuns
from simharness.processes.shared.interactions import Interaction, RequestEffect, Site
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.variant_faults import faults_for, variants_at
from simharness.services.shared.service_table import Disturbance, TrialFault
from simharness.simulator.scenario.triggers import Triggered
from simharness.support.units import NS_PER_MS

_VARIANTS: Final[Mapping[tuple[Disturbance, str], FaultVariant]] = {
    ("hold", "connect"): FaultVariant.HELD_BRIEFLY,
    ("hold", "request"): FaultVariant.HELD_BRIEFLY,
    ("hold", "statement"): FaultVariant.HELD_BRIEFLY,
    ("long_hold", "request"): FaultVariant.HELD_BRIEFLY,
    ("long_hold", "statement"): FaultVariant.HELD_BRIEFLY,
    ("lose_request", "request"): FaultVariant.REQUEST_LOST,
    ("lose_reply", "reply"): FaultVariant.REPLY_LOST,
    ("crash", "reply"): FaultVariant.DIES_AFTER,
    ("crash", "statement"): FaultVariant.DIES_BEFORE,
    ("crash", "change"): FaultVariant.DIES_BEFORE,
    ("crash_before", "request"): FaultVariant.DIES_BEFORE,
}
"""By the kind of fault and the type of site."""


class TrialPoint(NamedTuple):
    """One way to disturb one visit of a serial run."""

    fault: TrialFault
    visit: Visit
    variant: FaultVariant
    run: Observation
    """The serial run that has the visit."""

    def triggered(self, runs: SerialRuns, hold_ms: int = 0) -> tuple[Triggered, ...]:
        """Return the entries of a scenario that inject the fault. Only a hold takes a duration."""
        faults_began = _faults_began_for_all_services(runs, self.run)
        visit = self.visit
        return faults_for(self.variant, visit.interaction, visit.nth, faults_began, runs.scenario, hold_ms * NS_PER_MS)


def hold_points(runs: SerialRuns, order: Order, kind: Disturbance = "hold") -> list[TrialPoint]:
    """Return where the first request of an order can be held: at its own visits, and at the writes of its jobs."""
    run = runs.serial(order)
    background_writes = []
    if len(order.requests) > 1 and has_background_work(runs, order):
        # Background work is recognised by its time. Only a settled run pauses after the first answer,
        # which separates that work from the visits of the second request.
        run = runs.serial(order, pacing=Pacing.SETTLED)
        background_writes = _first_visits(_background_writes(run, runs.options))
    own_visits = [visit for visit in run.visits if not run.is_background(visit)]
    # A hold is not a fault that `faults=False` rules out: any network can be slow.
    return list(_points(runs, run, own_visits + background_writes, kind, may_hit_any_service=True))


def fault_points(runs: SerialRuns, position: int, kind: Disturbance) -> list[TrialPoint]:
    """Return where a kind of fault can hit the writes of one request and of its background work."""
    run = runs.alone(position)
    writes_and_replies = [visit for visit in run.visits if visit.interaction.effect.can_write]
    return list(_points(runs, run, writes_and_replies, kind, may_hit_any_service=False))


def has_background_work(runs: SerialRuns, order: Order) -> bool:
    """Tell whether a service may write after the answer to one of these requests. A worker that polls counts too."""
    for position in order.requests:
        run = runs.alone(position)
        if any(visit.is_write and run.is_background(visit) for visit in compared_visits(run, runs.options)):
            return True
    return False


def background_work_ms(runs: SerialRuns, order: Order) -> int:
    """Return how long after its start the first request of an order still changes tables in the background, or 0."""
    if not has_background_work(runs, order):
        return 0
    run = runs.serial(order, pacing=Pacing.SETTLED)
    changed_tables = set(map(table_name, run.first.state))  # an idle poll and an ignored heartbeat change none
    # A statement that recurs after the state has settled is a poll. It never ends, so only its first visit counts.
    alone = runs.alone(order.requests[0])
    polls = {visit.interaction.site for visit in alone.visits if visit.after_ms > alone.first.after_ms}
    writes = _background_writes(run, runs.options)
    work = _first_visits(writes) + [visit for visit in writes if visit.interaction.site not in polls]
    times = [visit.after_ms for visit in work if changed_tables.intersection(map(table_name, visit.interaction.tables))]
    return max(times, default=0)


def is_sql(site: Site, options: CheckOptions) -> bool:
    """Tell whether a site is a statement of SQLite, or a message to an SQL server."""
    return site.type == "statement" or site.other in options.sql_servers


def compared_writes(run: Observation, options: CheckOptions) -> list[Visit]:
    """Return the writes of a run that the check might notice."""
    return [visit for visit in compared_visits(run, options) if visit.is_write]


def compared_visits(run: Observation, options: CheckOptions) -> list[Visit]:
    """Leave out the file changes that cannot matter, such as those of a log file."""
    peers_with_sqlite = {visit.interaction.peer for visit in run.visits if visit.interaction.site.type == "statement"}
    visits = []
    for visit in run.visits:
        interaction = visit.interaction
        if interaction.site.is_file:
            if not options.observes:  # only `observe` can show a file
                continue
            if interaction.peer in peers_with_sqlite and not _is_change_by_application(interaction):
                continue
        visits.append(visit)
    return visits


def _is_change_by_application(interaction: Interaction) -> bool:
    """Tell the application's file changes from the many that SQLite makes in one atomic commit.

    SQLite also syncs directories. No sync counts, because it changes nothing that a crashed process leaves behind.
    """
    site = interaction.site
    return site.type == "change" and not interaction.is_by_sqlite and not site.summary.startswith("sync ")


def _background_writes(run: Observation, options: CheckOptions) -> list[Visit]:
    """Return the SQL statements that write in the pause after the first request."""
    writes = []
    for visit in run.visits:
        is_in_pause = 0 < visit.after_ms - run.first_answer.after_ms < options.settle_ms
        if is_sql(visit.interaction.site, options) and is_in_pause and visit.interaction.effect is RequestEffect.WRITE:
            writes.append(visit)
    return writes


def _first_visits(visits: list[Visit]) -> list[Visit]:
    """Keep the first visit of each site."""
    first_visits: dict[Site, Visit] = {}
    for visit in visits:
        first_visits.setdefault(visit.interaction.site, visit)
    return list(first_visits.values())


def _points(
    runs: SerialRuns, run: Observation, visits: list[Visit], kind: Disturbance, *, may_hit_any_service: bool
) -> Iterator[TrialPoint]:
    """Yield a point for each visit that can suffer this kind of fault.

    Unless `may_hit_any_service` is set, a fault may only hit the peers that the test exposes to faults.

    `TrialFault.write` is 1 plus the number of earlier *points* that can write, so a write without a point
    does not count. Scenario files store this number. If a saved point is gone, `trials.py` uses the number
    to find the nearest point at another site. Counting differently can therefore move the faults of old files.
    """
    faults_began = _faults_began_for_all_services(runs, run) if may_hit_any_service else run.block
    compared = set(compared_visits(run, runs.options))
    earlier_write_points = 0
    for visit in filter(compared.__contains__, visits):
        site = visit.interaction.site
        variant = _VARIANTS.get((kind, site.type))
        if variant and variant in variants_at(visit.interaction, faults_began, runs.scenario):
            fault = TrialFault(kind=kind, site=site.listed, nth=visit.nth, write=earlier_write_points + 1)
            yield TrialPoint(fault, visit, variant, run)
            if visit.interaction.effect.can_write:
                earlier_write_points += 1


def _faults_began_for_all_services(runs: SerialRuns, run: Observation) -> Mapping[str, Any]:
    """Return the run's `FaultsBegan` event, changed so that faults may hit every service.

    `variant_faults.py` takes this event as its `block` argument, and describes the fields.
    """
    return {**run.block, "peers": list(runs.service_by_peer)}
