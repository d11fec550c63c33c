"""Build the oracle of a trial from serial runs: the allowed states, answers and errors, and the masks.

A *serial run* sends the trial's requests one at a time, without faults. A *mask* hides a value that
varies between such runs, such as an id. `SerialRuns` caches each run, and identifies a request by its
*position* in the test, from 1. The oracle identifies it by its *index* in the trial, 0 or 1.

A run of two requests reads the state twice: after the first request (`first`), and when the work of
both has settled (`last`). If the requests have no background work, `first` is a final state too.
Otherwise it is final only in a run with `Pacing.SETTLED`.
"""

from simharness.processes.protocols import http
from simharness.services.consistency.answers import SerialAnswers, response_table
from simharness.services.consistency.differences import unstable_tables
from simharness.services.consistency.fault_points import has_background_work
from simharness.services.consistency.masks import Noise, adds_up, increase, learn_masks
from simharness.services.consistency.observation import Observation
from simharness.services.consistency.oracle import Allowed, Oracle
from simharness.services.consistency.order import Order, Variation
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.services.shared.consistency_script import (
    CHECK,
    RETRY_PAUSES,
    Pacing,
    is_failure,
    is_success,
    needs_retry,
)
from simharness.simulator.process_formats.consistency import ConsistencyTrial
from simharness.support.errors import ArgumentError


def oracle_of(runs: SerialRuns, trial: ConsistencyTrial) -> Oracle:
    """Return the states, answers and errors that are possible without concurrency and faults."""
    oracle = Oracle(
        title=runs.trial(Order.of_trial(trial)).title,
        names=[runs.names[position] for position in trial.requests],
        fault=trial.fault,
        ignore=runs.options.ignore,
        accepted=trial.accepted_differences,
        accepted_errors=trial.accepted_errors,
    )
    for position in trial.requests:
        oracle.masks.update(masks_of(runs, position))
    if trial.is_race:
        _add_serial_orders(oracle, runs, Order.of_trial(trial))
    else:
        _add_retries(oracle, runs, trial.requests[0])
    oracle.allowed.append(Allowed(order=(), state={}))  # no request has taken effect
    return oracle


def _add_serial_orders(oracle: Oracle, runs: SerialRuns, order: Order) -> None:
    """Allow the outcomes of a race: both requests in either order, or only one of them."""
    # Set this first, because `compared_state` uses it.
    oracle.response_tables = {
        index: response_table(runs.names[position])
        for index, position in enumerate(order.requests)
        if only_reads(runs, position) and not changes_state_later(runs, order)
    }
    for indexes, serial_order in (((0, 1), order), ((1, 0), order.reversed())):
        run = runs.serial(serial_order)
        settled = _settled_run(runs, serial_order)
        for read in (run.last, settled.last, settled.first):
            sent = indexes[: len(read.answers)]
            allowed = Allowed(sent, oracle.compared_state(read, sent), read.after_ms, read.answers)
            if allowed not in oracle.allowed:
                oracle.allowed.append(allowed)
        oracle.errors += [*run.errors, *settled.errors]

        varied = runs.serial(serial_order, Variation.OTHER_SEED)
        if varied.last.statuses != run.last.statuses:
            varied = runs.serial(serial_order, Variation.LATER)
        _learn_masks(oracle, runs, serial_order, indexes, varied)
    oracle.answers = _serial_answers(runs, order)._replace(readers=tuple(oracle.response_tables))


def _serial_answers(runs: SerialRuns, order: Order) -> SerialAnswers:
    first, second = [runs.requests[position] for position in order.requests]
    has_same_target = http.target_of(first.data) == http.target_of(second.data)
    forward = runs.serial(order)
    backward = runs.serial(order.reversed())
    return SerialAnswers(
        first_leads=forward.last.answers,
        second_leads=backward.last.answers[::-1],  # `SerialAnswers` lists all answers in the order of the race
        settled=[_settled_run(runs, order).last.answers, _settled_run(runs, order.reversed()).last.answers[::-1]],
        is_repeated_delete=first.method == second.method == "DELETE" and has_same_target,
        is_follower_refused=all(run.first.state and run.last.state == run.first.state for run in (forward, backward)),
    )


def _settled_run(runs: SerialRuns, order: Order) -> Observation:
    """Return a run in which the background work of the first request ends before the second request is sent."""
    return runs.serial(order, pacing=Pacing.SETTLED if has_background_work(runs, order) else Pacing.BACK_TO_BACK)


def changes_state_later(runs: SerialRuns, order: Order) -> bool:
    """Tell whether the state still changes after the answer to one of two requests.

    A reader may then rightly see a job that is half done, so its response is not compared.
    """
    orders = (order, order.reversed())
    return any(runs.serial(each).first.state != _settled_run(runs, each).first.state for each in orders)


def _add_retries(oracle: Oracle, runs: SerialRuns, position: int) -> None:
    """Allow the outcomes of a request under a fault: it runs once, or again for each retry."""
    twice = Order.of(position, position)
    alone = runs.alone(position)
    oracle.allowed.append(Allowed((0,), alone.first.state, alone.first.after_ms))
    repeated = [runs.serial(twice), _settled_run(runs, twice)]
    statuses = runs.serial(twice).last.statuses
    if needs_retry(statuses):
        # The client repeats a refused retry, and each refusal may leave a row in a log.
        max_attempts = 1 + len(RETRY_PAUSES)
        repeated += [runs.serial(Order.of(*[position] * count)) for count in range(3, max_attempts + 1)]
    for run in repeated:
        oracle.allowed.append(Allowed((0,) * len(run.last.answers), run.last.state, run.last.after_ms))
        oracle.errors += run.errors
    for variation in (Variation.OTHER_SEED, Variation.LATER):  # a retry may come a minute later
        _learn_masks(oracle, runs, twice, (0, 0), runs.serial(twice, variation))
    oracle.serves_retries = not is_failure(statuses[-1])


def _learn_masks(oracle: Oracle, runs: SerialRuns, order: Order, indexes: tuple[int, int], varied: Observation) -> None:
    """Mask the values that differ between the serial run of `order` and a variation of it, except for counters."""
    run = runs.serial(order)
    if run.last.statuses != varied.last.statuses:
        return  # the runs have done different things, so their differences are not noise
    reads = [(run.last, varied.last)]
    if not has_background_work(runs, order):
        reads.append((run.first, varied.first))
    for read, varied_read in reads:
        states = oracle.compared_state(read, indexes), oracle.compared_state(varied_read, indexes)
        for mask in learn_masks(*states):
            if not any(_is_counter(runs, position, mask) for position in order.requests):
                oracle.masks[mask] = None


def only_reads(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request succeeds without changing the state. Its response is then its only result."""
    read = runs.alone(position).first
    return is_success(read.statuses[0]) and not read.state


def masks_of(runs: SerialRuns, position: int) -> dict[Noise, None]:
    """Return the masks that one request needs.

    Raises:
        ArgumentError: If the request has no repeatable effect even by itself, so that no trial can be judged.
    """
    alone = runs.alone(position)
    state = alone.first.state
    varied_state = runs.serial(Order.of(position), Variation.OTHER_SEED).first.state
    masks = dict.fromkeys(learn_masks(state, varied_state))
    if tables := unstable_tables(state, alone.last.state, masks):
        rule = (
            f"{', '.join(tables)} still changes more than {runs.options.settle_ms // 1_000} s after a request. "
            f"If that is its background work, raise `settle_seconds`. If not, add `ignore={tables}`"
        )
        raise ArgumentError(CHECK, rule)
    if tables := unstable_tables(state, varied_state, masks):
        rule = (
            f"two runs without faults or concurrency differ in the rows of {', '.join(tables)}. Add `ignore={tables}`"
        )
        raise ArgumentError(CHECK, rule)
    return {mask: None for mask in masks if not _is_counter(runs, position, mask)}


def _is_counter(runs: SerialRuns, position: int, mask: Noise) -> bool:
    """Tell whether a request adds a fixed amount to a number. With random test data, a mask would hide its lost updates."""
    if not increase(runs.alone(position).first.state, mask.path):
        return False
    for variation in (Variation.NONE, Variation.OTHER_SEED):
        once = runs.serial(Order.of(position), variation).first.state
        twice = runs.serial(Order.of(position, position), variation).last.state
        if not adds_up(once, twice, mask.path):
            return False
    return True
