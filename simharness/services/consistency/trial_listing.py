"""Decide which trials a consistency check runs.

The list grows while the search runs, so that the first trial starts early, and so that workers share
the serial runs:

1. `first_trials` lists one trial for each request: the request is sent twice at once. Most known
   bugs show in that trial.
2. After that trial, the request gets its faults, and a race with each earlier request.
3. After a race in which both requests start at once, the pair gets its *holds*. A hold pauses one
   request before a statement, so that the other can overtake it.

Holds inside a transaction rarely find more than those at its boundaries, so they form a second pass.
A fault inside a transaction only rolls it back, so faults hit *durable* writes: commits, writes
outside a transaction, and messages.
"""

from collections.abc import Iterator, Sequence

from simharness.processes.protocols import http
from simharness.search.coverage.trial_list import CheckFindings, ListedTrial
from simharness.services.consistency.answers import answer_text
from simharness.services.consistency.fault_points import TrialPoint, compared_writes, fault_points, hold_points
from simharness.services.consistency.gaps import busy_services, gaps_of_request, gaps_of_test, has_effect
from simharness.services.consistency.observation import Observation, Visit
from simharness.services.consistency.order import Order
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.services.consistency.trials import can_overlap, oracle_of, order_of
from simharness.services.shared.consistency_script import is_success
from simharness.simulator.process_formats.consistency import ConsistencyTrial, Disturbance, TrialFault
from simharness.simulator.process_formats.interactions import Interaction
from simharness.simulator.process_formats.service_test import TEST_PEER


def first_trials(runs: SerialRuns) -> CheckFindings:
    """List the first trial of each request of the baseline."""
    options = runs.options
    findings = CheckFindings(
        ignored=options.ignore,
        accept=options.accept,
        gaps=list(gaps_of_test(runs)),
        services=list(dict.fromkeys(runs.service_by_peer.values())),
    )
    # A short search should begin with the requests that probably write.
    positions = sorted(runs.requests, key=lambda position: http.is_safe(runs.requests[position].method))
    for position in positions:
        if options.races:
            findings.trials.append(_listed(runs, Order.of(position, position), "at the same time"))
        else:
            findings.trials.append(_listed(runs, Order.of(position), "without a fault"))
    return findings


def after_trial(runs: SerialRuns, trial: ConsistencyTrial, visits: Sequence[Visit]) -> CheckFindings:
    """Return what a finished trial adds to the summary, and the trials that follow from it. `visits` are the trial's own."""
    findings = CheckFindings(masks=[mask.name for mask in oracle_of(runs, trial).masks])
    order = order_of(trial)
    if trial.fault is not None:
        if trial.fault.kind == "lose_reply":
            findings.trials += _after_lost_reply(runs, order, trial.fault, visits)
        return findings

    if len(set(order.requests)) == 1:
        _add_request(findings, runs, order.start)
    if trial.is_race and all(findings.overlaps.values()) and _any_writes(runs, order.requests):
        _add_pair(findings, runs, order)
    return findings


def _listed(
    runs: SerialRuns, order: Order, description: str, fault: TrialFault | None = None, *, is_second_pass: bool = False
) -> ListedTrial:
    names = tuple([runs.names[position] for position in order.requests])
    trial = ConsistencyTrial(requests=order.requests, names=names, fault=fault, has_prelude=bool(order.prelude))
    if order.prelude:
        description += ", after the requests between them"
    return ListedTrial(trial, runs.title(order.requests), description, is_second_pass)


def _any_writes(runs: SerialRuns, positions: Sequence[int]) -> bool:
    """Tell whether one of some requests writes anything, even if no table ends up different."""
    alone = [runs.alone(position) for position in positions]
    return any(run.first.state or compared_writes(run, runs.options) for run in alone)


# --- one request -----------------------------------------------------------------------------------------------------


def _add_request(findings: CheckFindings, runs: SerialRuns, position: int) -> None:
    """Record what a request does, and list its faults and its races with the earlier requests."""
    options = runs.options
    alone = runs.alone(position)
    findings.matched += dict.fromkeys(alone.ignored)
    findings.gaps += gaps_of_request(runs, position)
    findings.busy_services += busy_services(runs, position)
    findings.changes_state = is_success(alone.first.statuses[0]) and bool(alone.first.state)
    if not has_effect(runs, position):
        findings.without_effect.append(f"{runs.names[position]}, which answered {answer_text(alone.first.answers[0])},")

    if options.races and findings.changes_state:
        server = runs.service_by_peer[runs.requests[position].peer]
        findings.overlaps[server] = can_overlap(runs, _probed_position(runs, position))
    if options.races and all(findings.overlaps.values()):
        for earlier in range(1, position):
            if _any_writes(runs, (earlier, position)):
                findings.trials.append(_listed(runs, Order.of(earlier, position), "at the same time"))
    if options.faults and _any_writes(runs, (position,)):
        findings.trials += _first_faults(runs, position)


def _probed_position(runs: SerialRuns, position: int) -> int:
    """Return the first request that changes the state through the same server, so that one probe serves them all."""

    def server_of(request: int) -> tuple[str, int]:
        return runs.service_by_peer[runs.requests[request].peer], runs.requests[request].port

    same_server = (other for other in range(1, position) if server_of(other) == server_of(position))
    return next((other for other in same_server if runs.alone(other).first.state), position)


def _first_faults(runs: SerialRuns, position: int) -> Iterator[ListedTrial]:
    """Yield the lost replies of a request, and the other faults at the writes that have no reply."""
    lost_replies = _durable_points(runs, position, "lose_reply")
    for point in lost_replies:
        yield _listed(runs, Order.of(position), str(point.fault), point.fault)
    for fault in _other_faults(runs, position):
        if not any(fault.is_at_point_of(point.fault) for point in lost_replies):
            yield _listed(runs, Order.of(position), str(fault), fault)


def _after_lost_reply(
    runs: SerialRuns, order: Order, lost_reply: TrialFault, visits: Sequence[Visit]
) -> Iterator[ListedTrial]:
    """Yield the other faults at the write whose reply was lost.

    If the service just gave up, a crash after that write would leave the same data, and a lost request
    would leave the data of the previous write. The first and last writes get these faults anyway,
    because a crash also loses what the process keeps in memory.
    """
    points = _durable_points(runs, order.start, "lose_reply")
    is_first_or_last = lost_reply in (points[0].fault, points[-1].fault)
    if not is_first_or_last and _gave_up(lost_reply, visits):
        return
    for fault in _other_faults(runs, order.start):
        if fault.is_at_point_of(lost_reply):
            yield _listed(runs, order, str(fault), fault)


def _gave_up(lost_reply: TrialFault, visits: Sequence[Visit]) -> bool:
    """Tell whether the client has retried after a lost reply, and no service has written anything in between."""
    has_lost_reply = False
    first_request = next(visit.interaction.site for visit in visits if visit.interaction.client == TEST_PEER)
    for visit in visits:
        site = visit.interaction.site
        if not has_lost_reply:
            has_lost_reply = site.type == "reply" and (site.listed, visit.nth) == (lost_reply.site, lost_reply.nth)
        elif site == first_request:
            return True
        elif visit.is_write:
            return False
    return False


def _other_faults(runs: SerialRuns, position: int) -> list[TrialFault]:
    points = [*_durable_points(runs, position, "crash"), *_durable_points(runs, position, "lose_request")]
    return [point.fault for point in points]


def _durable_points(runs: SerialRuns, position: int, kind: Disturbance) -> list[TrialPoint]:
    """Return the fault points of a request, without the writes whose transaction has a commit among them."""
    points = fault_points(runs, position, kind)
    durable = []
    later_commits = set[tuple[str, int]]()
    for point in reversed(points):
        interaction = point.visit.interaction
        if not interaction.is_uncommitted:
            later_commits.add(_connection(interaction))
        if not interaction.is_uncommitted or _connection(interaction) not in later_commits:
            durable.append(point)
    return durable[::-1]


def _connection(interaction: Interaction) -> tuple[str, int]:
    return interaction.peer, interaction.connection


# --- a pair of requests ----------------------------------------------------------------------------------------------


def _add_pair(findings: CheckFindings, runs: SerialRuns, order: Order) -> None:
    """List the holds of a pair. If the later request needs the requests between them, list that race too."""
    for held_first in dict.fromkeys((order, order.reversed())):
        findings.trials += _holds(runs, held_first)

    earlier, later = order.requests
    if later - earlier < 2 or _acts_as_in_test(runs, order):  # noqa: PLR2004  # there is no request between them
        return
    if not order.prelude:
        findings.trials.append(_listed(runs, Order.of(earlier, later, has_prelude=True), "at the same time"))
    elif not _succeeds_in_some_order(runs, order) and is_success(runs.alone(later).first.statuses[0]):
        findings.gaps.append(f"{runs.title(order.requests)}, which needs a request between them that needs the first")


def _acts_as_in_test(runs: SerialRuns, order: Order) -> bool:
    """Tell whether the second request of an order gets the answer, and has the kind of effect, that it has in the test."""
    in_test = runs.alone(order.requests[1])
    run = runs.serial(order)
    if answer_text(run.last.answers[1]) != answer_text(in_test.first.answers[0]):
        return False
    changed_tables = [table for table, changes in run.last.state.items() if changes != run.first.state.get(table)]
    changed_tables += [table for table in run.first.state if table not in run.last.state]
    return all(table in changed_tables for table in in_test.first.state)


def _succeeds_in_some_order(runs: SerialRuns, order: Order) -> bool:
    as_follower = runs.serial(order).last.statuses[1]
    as_leader = runs.serial(order.reversed()).last.statuses[0]
    return is_success(as_follower) or is_success(as_leader)


def _holds(runs: SerialRuns, order: Order) -> list[ListedTrial]:
    """Hold the first request of an order before each write, and before each read of what the other request writes."""
    held, other = order.requests
    other_runs = [runs.alone(other), runs.serial(order.reversed())]
    other_writes = any(run.first.state or _own_writes(run) for run in other_runs)
    writing_transactions = set[tuple[str, int]]()
    at_writes: list[ListedTrial] = []
    at_reads: list[ListedTrial] = []
    for point in hold_points(runs, order):
        interaction = point.visit.interaction
        if point.run.is_background(point.visit) and not other_writes:
            continue  # a reader may see a job that is half done
        if interaction.effect.can_write:
            is_inside = interaction.is_uncommitted and _connection(interaction) in writing_transactions
            if interaction.is_uncommitted:
                writing_transactions.add(_connection(interaction))
            else:
                writing_transactions.discard(_connection(interaction))
            trials = at_writes
        elif any(_reads_what_is_written(interaction, run, runs) for run in other_runs):
            is_inside = interaction.is_uncommitted
            trials = at_reads
        else:
            continue
        description = str(point.fault) if held == other else f"in {runs.names[held]}, {point.fault}"
        trials.append(_listed(runs, order, description, point.fault, is_second_pass=is_inside))
    return at_writes + at_reads


def _own_writes(run: Observation) -> list[Interaction]:
    """Return the writes of a run's first request, up to its answer."""
    return [visit.interaction for visit in run.visits if visit.is_write and not run.is_background(visit)]


def _reads_what_is_written(read: Interaction, run: Observation, runs: SerialRuns) -> bool:
    """Tell whether a read may see a write of the first request of a serial run."""
    writes = [write for write in _own_writes(run) if write.site.other == read.site.other]
    is_sql = read.site.type == "statement" or read.site.other in runs.options.sql_servers
    if not is_sql:
        return bool(writes)  # we do not know which keys or paths belong together
    # A trigger or a cascade changes tables that no statement names.
    written_tables = [*run.first.state, *(table for write in writes for table in write.tables)]
    return any(_bare_name(table) in map(_bare_name, written_tables) for table in read.tables)


def _bare_name(table: str) -> str:
    return table.rpartition(".")[2].lower()
