"""Decide which trials a consistency check runs.

A *trial* is either a *race* of two requests, or one request under a fault. A *hold* pauses one request
of a race, so that the other can overtake it. A request's *position* in the test counts from 1.

The list grows while the search runs, so that the first trial starts early, and so that workers share
the serial runs:

1. `first_trials` lists one trial for each request: the request is sent twice at once. Most known
   bugs show in that trial.
2. After that trial, the request gets its faults (`listed_faults.py`), and a race with each earlier request.
3. After a race in which both requests start at once, the pair gets its holds (`listed_holds.py`).

Holds inside a transaction rarely find more than those at its boundaries, so they form a second pass.
"""

from collections.abc import Sequence

from simharness.processes.protocols import http
from simharness.search.coverage.trial_list import CheckFindings, ListedTrial
from simharness.services.consistency.answers import answer_text
from simharness.services.consistency.fault_points import compared_writes
from simharness.services.consistency.gaps import busy_services, gaps_of_request, gaps_of_test, has_effect
from simharness.services.consistency.listed_faults import faults_after_lost_reply, first_faults
from simharness.services.consistency.listed_holds import holds_of
from simharness.services.consistency.masks import Mask
from simharness.services.consistency.observation import Visit
from simharness.services.consistency.order import Order
from simharness.services.consistency.serial_results import changes_state_later, only_reads, oracle_of
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.services.consistency.trials import can_overlap
from simharness.services.shared.consistency_script import is_success
from simharness.simulator.process_formats.consistency import ConsistencyTrial, TrialFault


def first_trials(runs: SerialRuns) -> CheckFindings:
    """List the first trial of each request of the baseline."""
    options = runs.options
    findings = CheckFindings(
        ignored=options.ignore,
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
    findings = CheckFindings(masks=[mask.name for mask in oracle_of(runs, trial).masks if isinstance(mask, Mask)])
    order = Order.of_trial(trial)
    if trial.fault is not None:
        if trial.fault.kind == "lose_reply":
            faults = faults_after_lost_reply(runs, order.start, trial.fault, visits)
            findings.trials += [_listed(runs, order, str(fault), fault) for fault in faults]
        return findings

    is_first_trial_of_request = len(set(order.requests)) == 1
    if is_first_trial_of_request:
        _add_request(findings, runs, order.start)
    # `_add_request` fills in `overlaps`. For two different requests it is empty, so `all` is true.
    if trial.is_race and all(findings.overlaps.values()) and _any_writes(runs, order.requests):
        _add_pair(findings, runs, order)
    return findings


def check_all_requests(findings: CheckFindings, runs: SerialRuns) -> None:
    """Record what each request does. A resumed search needs this for its verdict, since it skips some first trials."""
    for position in runs.requests:
        _check_request(findings, runs, position)


def _listed(
    runs: SerialRuns, order: Order, description: str, fault: TrialFault | None = None, *, is_second_pass: bool = False
) -> ListedTrial:
    if order.prelude:
        description += ", after the requests between them"
    return ListedTrial(runs.trial(order, fault), description, is_second_pass)


def _any_writes(runs: SerialRuns, positions: Sequence[int]) -> bool:
    """Tell whether one of some requests writes anything, even if no table ends up different."""
    alone = [runs.alone(position) for position in positions]
    return any(run.first.state or compared_writes(run, runs.options) for run in alone)


# --- one request -----------------------------------------------------------------------------------------------------


def _check_request(findings: CheckFindings, runs: SerialRuns, position: int) -> None:
    """Record what a request does alone, and whether its server can overlap it with another."""
    alone = runs.alone(position)
    findings.matched += dict.fromkeys(alone.ignored)
    findings.gaps += gaps_of_request(runs, position)
    findings.busy_services += busy_services(runs, position)
    changes_state = is_success(alone.first_answer.status) and bool(alone.first.state)
    findings.changes_state |= changes_state
    if not has_effect(runs, position):
        findings.without_effect.append(f"{runs.names[position]}, which answered {answer_text(alone.first_answer)},")

    if runs.options.races and changes_state:
        server = runs.service_by_peer[runs.requests[position].peer]
        findings.overlaps[server] = findings.overlaps.get(server) or _server_overlaps(runs, position)


def _add_request(findings: CheckFindings, runs: SerialRuns, position: int) -> None:
    """Record what a request does, and list its faults and its races with the earlier requests."""
    options = runs.options
    _check_request(findings, runs, position)
    if options.races and all(findings.overlaps.values()):
        for earlier in range(1, position):
            if _any_writes(runs, (earlier, position)):
                findings.trials.append(_listed(runs, Order.of(earlier, position), "at the same time"))
    if options.faults and _any_writes(runs, (position,)):
        findings.trials += [
            _listed(runs, Order.of(position), str(fault), fault) for fault in first_faults(runs, position)
        ]


def _server_overlaps(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request's server handles two requests at once. The probe of an earlier request may have shown it."""

    def server_of(other: int) -> tuple[str, int]:
        return runs.service_by_peer[runs.requests[other].peer], runs.requests[other].port

    same_server = (other for other in range(1, position + 1) if server_of(other) == server_of(position))
    return any(runs.alone(other).first.state and can_overlap(runs, other) for other in same_server)


# --- a pair of requests ----------------------------------------------------------------------------------------------


def _add_pair(findings: CheckFindings, runs: SerialRuns, order: Order) -> None:
    """List the holds of a pair. If the later request needs the requests between them, list that race too."""
    earlier, later = order.requests
    for held_first in dict.fromkeys((order, order.reversed())):
        prefix = "" if earlier == later else f"in {runs.names[held_first.requests[0]]}, "
        for fault, is_inside_transaction in holds_of(runs, held_first):
            listed = _listed(runs, held_first, f"{prefix}{fault}", fault, is_second_pass=is_inside_transaction)
            findings.trials.append(listed)
    for position in order.requests:
        if only_reads(runs, position) and changes_state_later(runs, order):
            findings.gaps.append(f"the response to {runs.names[position]} during background work")

    has_requests_between = earlier + 1 < later
    if not has_requests_between or _acts_as_in_test(runs, order):
        return
    if not order.prelude:
        findings.trials.append(_listed(runs, Order.of(earlier, later, has_prelude=True), "at the same time"))
    elif not _succeeds_in_some_order(runs, order) and is_success(runs.alone(later).first_answer.status):
        findings.gaps.append(f"{runs.trial(order).title}, which needs a request between them that needs the first")


def _acts_as_in_test(runs: SerialRuns, order: Order) -> bool:
    """Tell whether the second request of an order gets the answer, and has the kind of effect, that it has in the test."""
    in_test = runs.alone(order.requests[1])
    run = runs.serial(order)
    if answer_text(run.last.answers[1]) != answer_text(in_test.first_answer):
        return False
    changed_tables = [table for table, changes in run.last.state.items() if changes != run.first.state.get(table)]
    changed_tables += [table for table in run.first.state if table not in run.last.state]
    return all(table in changed_tables for table in in_test.first.state)


def _succeeds_in_some_order(runs: SerialRuns, order: Order) -> bool:
    as_follower = runs.serial(order).last.statuses[1]
    as_leader = runs.serial(order.reversed()).last.statuses[0]
    return is_success(as_follower) or is_success(as_leader)
