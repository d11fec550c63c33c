"""Decide which trials a consistency check runs.

A *trial* is either a *race* of two requests, or one request under a fault. A *hold* pauses one request
of a race, so that the other can overtake it. A request's *position* in the test counts from 1.

Choosing holds and faults needs *serial runs*, which send the requests one at a time, and each costs as
much as a trial. So the list is not made in advance. Instead, each finished trial lists its children.
For a test that sends the requests A, B and C, the tree of C is:

    C twice, at the same time              listed by `first_trials`; the others by `after_trial`
      C twice, with a hold                   one for each hold (`listed_holds.py`)
        C twice, with a long hold              if a hold at an SQL write is too short for a job; also for pairs
      C under a fault                        one for each fault (`listed_faults.py`)
        C under another fault instead          if the first fault was a lost reply
      B with C, at the same time
        B with C, with a hold
      A with C, at the same time
        A with C, with a hold
        A with C, after B                      only if C depends on B
          A with C, after B, with a hold

With `races=False`, the root sends C once without a fault. `trial_queue.py` decides the order of the trials.
It runs those of the *second pass*, which are unlikely to find more, after all others.
"""

from collections.abc import Iterator, Sequence

from simharness.consistency.answers import answer_text, response_table, whole_body_mask
from simharness.consistency.fault_points import compared_writes
from simharness.consistency.gaps import busy_services, gaps_of_request, gaps_of_test, has_effect
from simharness.consistency.listed_faults import first_faults, further_faults
from simharness.consistency.listed_holds import fails_cleanly, holds_of, long_hold_point
from simharness.consistency.masks import Mask
from simharness.consistency.observation import Visit
from simharness.consistency.order import Order
from simharness.consistency.script import is_success
from simharness.consistency.serial_results import oracle_of, why_body_is_not_compared
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trial_list import CheckFindings, ListedTrial
from simharness.consistency.trials import can_overlap
from simharness.processes.protocols import http
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault


def first_trials(runs: SerialRuns) -> CheckFindings:
    """List the root of each request's tree. Most known bugs show when one request is sent twice."""
    findings = CheckFindings(
        ignored=runs.options.ignore,
        gaps=list(gaps_of_test(runs)),
        services=list(dict.fromkeys(runs.service_by_peer.values())),
    )
    # A short search should begin with the requests that probably write.
    positions = sorted(runs.requests, key=lambda position: http.is_safe(runs.requests[position].method))
    for position in positions:
        if runs.options.races:
            findings.trials.append(_listed(runs, Order.of(position, position)))
        else:
            findings.trials.append(_listed(runs, Order.of(position)))
    return findings


def after_trial(runs: SerialRuns, trial: ConsistencyTrial, visits: Sequence[Visit]) -> CheckFindings:
    """Return the children of a finished trial, and what the trial adds to the summary of the check.

    `visits` are the statements, messages and file changes that have occurred in the trial.
    """
    order = Order.of_trial(trial)
    masks = [mask for mask in oracle_of(runs, trial).masks if isinstance(mask, Mask)]
    findings = CheckFindings(masks=[mask.name for mask in masks])
    is_root = len(set(order.requests)) == 1
    if trial.fault is not None:  # a hold is a fault too
        faults = further_faults(runs, order.start, trial.fault, visits)
        findings.trials += [_listed(runs, order, fault) for fault in faults]
        _add_long_hold(findings, runs, order, trial.fault)
    elif is_root:
        _add_children_of_root(findings, runs, order, masks)
    else:
        _add_children_of_race(findings, runs, order, masks)
    return findings


def _add_children_of_root(findings: CheckFindings, runs: SerialRuns, order: Order, masks: Sequence[Mask]) -> None:
    """Add what one request does by itself, its races with earlier requests, its faults and its holds."""
    position = order.start
    add_request_findings(findings, runs, position)
    # `overlaps` now has this request's server, if the request changes the state. A server with one
    # thread makes the whole check vacuous, so its races are not worth running.
    is_single_threaded = not all(findings.overlaps.values())
    has_races = runs.options.races and not is_single_threaded
    if has_races:
        findings.trials += _races_with_earlier_requests(runs, position)
    if runs.options.faults and _writes(runs, position):
        findings.trials += [_listed(runs, Order.of(position), fault) for fault in first_faults(runs, position)]
    if has_races:
        _add_children_of_race(findings, runs, order, masks)


def _add_children_of_race(findings: CheckFindings, runs: SerialRuns, order: Order, masks: Sequence[Mask]) -> None:
    """Add the holds of two requests that have started together, unless both only read."""
    if not any(_writes(runs, position) for position in order.requests):
        return
    findings.trials += _races_with_holds(runs, order)
    findings.uncompared_bodies += _uncompared_bodies(runs, order, masks)
    if _needs_requests_between(runs, order):
        _add_dependent_race(findings, runs, order)


def _add_long_hold(findings: CheckFindings, runs: SerialRuns, order: Order, tried: TrialFault) -> None:
    """Repeat a hold that was too short for the other request's job. If a request fails cleanly in it, report a gap."""
    point = long_hold_point(runs, order, tried)
    if point is None:
        return
    listed = _listed(runs, order, point.fault)
    if fails_cleanly(runs, listed.trial, point):
        reason = "a request fails during the hold, as by a timeout"
        findings.gaps.append(f"a race of {listed.trial.title} with a hold that waits for a background job: {reason}")
    else:
        findings.trials.append(listed)


def _races_with_earlier_requests(runs: SerialRuns, position: int) -> Iterator[ListedTrial]:
    for earlier in range(1, position):
        if _writes(runs, earlier) or _writes(runs, position):
            yield _listed(runs, Order.of(earlier, position))


def _races_with_holds(runs: SerialRuns, order: Order) -> Iterator[ListedTrial]:
    """Yield the trials that hold either request. A trial always holds the request that it sends first."""
    for sent in dict.fromkeys([order, order.reversed()]):
        for fault, is_inside_transaction in holds_of(runs, sent):
            # A hold inside a transaction rarely finds more than the holds at its start and its commit.
            yield _listed(runs, sent, fault, is_second_pass=is_inside_transaction)


def _uncompared_bodies(runs: SerialRuns, order: Order, masks: Sequence[Mask]) -> Iterator[str]:
    """Name each request of a race whose response body is not compared, with the reason."""
    masked_paths = {mask.path for mask in masks}
    for index, position in enumerate(order.requests):
        name = runs.names[position]
        if reason := why_body_is_not_compared(runs, order, index):
            yield f"{name} ({reason})"
        elif whole_body_mask(response_table(name)).path in masked_paths:
            yield f"{name} (differs in every run)"


def _add_dependent_race(findings: CheckFindings, runs: SerialRuns, order: Order) -> None:
    """Race a pair again after the requests between the two. If it has already run that way in vain, report a gap.

    In "order, pay, order, pay", the second payment is refused without the second order. So the race of
    the two payments tests nothing, unless that order is sent first, as a *prelude*.
    """
    earlier, later = order.requests
    if not order.prelude:
        findings.trials.append(_listed(runs, Order.of(earlier, later, has_prelude=True)))
        return

    # The prelude runs without the earlier request, and may have failed for that reason.
    succeeds_in_test = is_success(runs.alone(later).first_answer.status)
    succeeds_as_second = is_success(runs.serial(order).last_answer.status)
    succeeds_as_first = is_success(runs.serial(order.reversed()).first_answer.status)
    if succeeds_in_test and not (succeeds_as_second or succeeds_as_first):
        reason = "the second depends on the first, through a request between them"
        findings.gaps.append(f"a race of {runs.trial(order).title} in which both succeed: {reason}")


def _needs_requests_between(runs: SerialRuns, order: Order) -> bool:
    """Tell whether the later request of a pair gets another answer, or changes fewer tables, than in the test."""
    earlier, later = order.requests  # only a trial with a hold reverses them
    if later <= earlier + 1:
        return False
    in_test = runs.alone(later)
    in_pair = runs.serial(order)
    has_other_answer = answer_text(in_pair.last_answer) != answer_text(in_test.first_answer)
    before = in_pair.first.state
    after = in_pair.last.state
    return has_other_answer or any(before.get(table) == after.get(table) for table in in_test.first.state)


def _writes(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request writes anything, even if no table ends up different."""
    run = runs.alone(position)
    return bool(run.first.state or compared_writes(run, runs.options))


def _listed(
    runs: SerialRuns, order: Order, fault: TrialFault | None = None, *, is_second_pass: bool = False
) -> ListedTrial:
    trial = runs.trial(order, fault)
    if fault is None:
        description = "at the same time" if trial.is_race else "without a fault"
    elif len(set(order.requests)) > 1:
        description = f"in {trial.names[0]}, {fault}"
    else:
        description = str(fault)
    if order.prelude:
        description += ", after the requests between them"
    return ListedTrial(trial, description, is_second_pass)


def add_request_findings(findings: CheckFindings, runs: SerialRuns, position: int) -> None:
    """Add what the request at `position` changes, and whether its server can overlap it with another request.

    The verdict needs that to tell whether the check could have failed.
    """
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


def _server_overlaps(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request's server handles two requests at once. The probe of an earlier request may have shown it."""

    def server_of(other: int) -> tuple[str, int]:
        return runs.service_by_peer[runs.requests[other].peer], runs.requests[other].port

    same_server = (other for other in range(1, position + 1) if server_of(other) == server_of(position))
    return any(runs.alone(other).first.state and can_overlap(runs, other) for other in same_server)
