"""Build the oracle of a trial from serial runs: the allowed states, answers and errors, and the masks.

A *serial run* sends the trial's requests one at a time, without faults. A *mask* hides a value that
varies between such runs, such as an id. `SerialRuns` caches each run, and identifies a request by its
*position* in the test, from 1. The oracle identifies it by its *index* in the trial, 0 or 1.

A run of two requests reads the state twice: after the first request (`first`), and when the work of
both has settled (`last`). If the requests have no background work, `first` is a final state too.
Otherwise it is final only in a run with `Pacing.SETTLED`.
"""

from collections.abc import Iterator

from simharness.consistency.answers import SerialAnswers, has_json_body, response_table, whole_body_mask
from simharness.consistency.compared_form import shown_columns
from simharness.consistency.differences import unstable_tables
from simharness.consistency.fault_points import has_background_work
from simharness.consistency.masks import Mask, MaskKind, Noise, adds_up, increases, learn_masks, learn_unshifted_ids
from simharness.consistency.observation import Observation, StateRead
from simharness.consistency.oracle import Allowed, Cell, Oracle
from simharness.consistency.order import Order, Variation
from simharness.consistency.script import RETRY_PAUSES, Pacing, is_failure, is_success, needs_retry
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.states import new_ids
from simharness.processes.protocols import http
from simharness.processes.shared.table_changes import State
from simharness.services.shared.service_table import ConsistencyTrial
from simharness.services.shared.world_requests import CHECK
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
    order = Order.of_trial(trial)
    for position in trial.requests:
        _refuse_unrepeatable_request(runs, position)
    if trial.is_race:
        oracle.response_tables = {
            index: response_table(name)
            for index, name in enumerate(oracle.names)
            if not why_body_is_not_compared(runs, order, index)
        }
        _add_serial_orders(oracle, runs, order)
    else:
        _add_retries(oracle, runs, trial.requests[0])
    for index, position in enumerate(trial.requests):
        _learn_masks(oracle, runs, Order.of(position), (index,), Variation.OTHER_SEED)
        _relax_tokens_of_the_clock(oracle, runs, position, index)
    for index in oracle.response_tables:
        position = trial.requests[index]
        _mask_unshifted_ids(oracle, runs, order if index == 0 else order.reversed(), index)
        _mask_unshifted_ids(oracle, runs, Order.of(position, position), index)  # the other request may get it refused
    oracle.allowed.append(Allowed(order=(), state={}))  # no request has taken effect
    return oracle


def _add_serial_orders(oracle: Oracle, runs: SerialRuns, order: Order) -> None:
    """Allow the outcomes of a race: both requests in either order, or only one of them."""
    for indexes, serial_order in (((0, 1), order), ((1, 0), order.reversed())):
        run = runs.serial(serial_order)
        settled = _settled_run(runs, serial_order)
        for read in (run.last, settled.last, settled.first):
            allowed = Allowed(indexes[: len(read.answers)], read.state, read.after_ms, read.answers)
            if allowed not in oracle.allowed:
                oracle.allowed.append(allowed)
        oracle.errors += [*run.errors, *settled.errors]

        is_repeatable = runs.serial(serial_order, Variation.OTHER_SEED).last.statuses == run.last.statuses
        _learn_masks(oracle, runs, serial_order, indexes, Variation.OTHER_SEED if is_repeatable else Variation.LATER)
    oracle.answers = _serial_answers(runs, order, compared_bodies=list(oracle.response_tables))


def why_body_is_not_compared(runs: SerialRuns, order: Order, index: int) -> str:
    """Return why a race does not compare the body of the response to one of its requests, or "" if it does."""
    orders = (order, order.reversed())
    if any(runs.serial(each).first.state != _settled_run(runs, each).first.state for each in orders):
        return "during background work"  # the request may rightly see a job that is half done
    if _only_reads(runs, order.requests[index]):
        return ""
    # The page after a form shows much more than the result of the write.
    answers = (runs.serial(order).last.answers[index], runs.serial(order.reversed()).last.answers[1 - index])
    if any(answer.body and is_success(answer.status) and not has_json_body(answer) for answer in answers):
        return "not JSON, or too long"
    return ""


def _serial_answers(runs: SerialRuns, order: Order, compared_bodies: list[int]) -> SerialAnswers:
    """`compared_bodies` has the index of each request whose body is compared as a table."""
    first, second = [runs.requests[position] for position in order.requests]
    has_same_target = http.target_of(first.data) == http.target_of(second.data)
    forward = runs.serial(order)
    backward = runs.serial(order.reversed())
    is_follower_refused = all(run.first.state and run.last.state == run.first.state for run in (forward, backward))
    # A table has masks, but plain text does not: comparing both would take another token for another answer.
    has_uncompared_body = len(compared_bodies) < len(order.requests)
    return SerialAnswers(
        first_leads=forward.last.answers,
        second_leads=backward.last.answers[::-1],  # `SerialAnswers` lists all answers in the order of the race
        settled=[_settled_run(runs, order).last.answers, _settled_run(runs, order.reversed()).last.answers[::-1]],
        is_repeated_delete=first.method == second.method == "DELETE" and has_same_target,
        readers=[index for index in compared_bodies if _only_reads(runs, order.requests[index])],
        is_follower_refused=is_follower_refused and has_uncompared_body,
    )


def _settled_run(runs: SerialRuns, order: Order) -> Observation:
    """Return a run in which the background work of the first request ends before the second request is sent."""
    return runs.serial(order, pacing=Pacing.SETTLED if has_background_work(runs, order) else Pacing.BACK_TO_BACK)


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
        _learn_masks(oracle, runs, twice, (0, 0), variation)
    oracle.serves_retries = not is_failure(statuses[-1])


def _learn_masks(
    oracle: Oracle, runs: SerialRuns, order: Order, indexes: tuple[int, ...], variation: Variation
) -> None:
    """Mask the values that differ between the serial run of `order` and a variation of it, except for counters."""
    for state, varied_state in _varied_states(oracle, runs, order, indexes, variation):
        masks = list(learn_masks(state, varied_state))
        for mask in masks:
            if not any(_is_counter(runs, position, mask) for position in order.requests):
                oracle.masks[mask] = None
        for table in unstable_tables(state, varied_state, masks):
            if table in oracle.response_tables.values():  # such as a list of random length
                oracle.masks[whole_body_mask(table)] = None
        if variation is Variation.OTHER_SEED:
            oracle.stable_cells |= _cells(state) & _cells(varied_state)


def _varied_states(
    oracle: Oracle, runs: SerialRuns, order: Order, indexes: tuple[int, ...], variation: Variation
) -> Iterator[tuple[State, State]]:
    """Yield each final state of a serial run beside that of a variation, both with their responses."""

    def state_of(read: StateRead) -> State:
        return oracle.with_responses(read.state, dict(zip(indexes, read.answers, strict=False)))

    run = runs.serial(order)
    varied = runs.serial(order, variation)
    if len(order.requests) == 1:
        yield state_of(run.first), state_of(varied.first)
    elif run.last.statuses == varied.last.statuses:  # otherwise the runs have done different things, which is not noise
        yield state_of(run.last), state_of(varied.last)
        if not has_background_work(runs, order):
            yield state_of(run.first), state_of(varied.first)


def _cells(state: State) -> set[Cell]:
    rows = [(table, row) for table, changes in state.items() for row in (*changes.added, *changes.removed)]
    return {Cell(table, column, text) for table, row in rows for column, text in shown_columns(row).items()}


def _relax_tokens_of_the_clock(oracle: Oracle, runs: SerialRuns, position: int, index: int) -> None:
    """Find the tokens that change with the time alone. Two of those may be equal, as two JWTs from one second are."""
    tokens = [mask for mask in oracle.masks if isinstance(mask, Mask) and mask.kind is MaskKind.TOKEN]
    if not tokens:
        return  # this saves a run
    for states in _varied_states(oracle, runs, Order.of(position, position), (index, index), Variation.LATER):
        for mask in learn_masks(*states):
            if mask in tokens:
                oracle.masks[Mask(mask.path, MaskKind.WEAK_TOKEN)] = None


def _mask_unshifted_ids(oracle: Oracle, runs: SerialRuns, order: Order, index: int) -> None:
    """Mask the ids of SQLite in the response to the first request of `order`. They differ only when it goes second."""
    leading = runs.serial(order)
    following = runs.serial(order.reversed())
    varied_ids = new_ids(runs.serial(order, Variation.OTHER_SEED).first.state)
    leading_ids = {table: ids for table, ids in new_ids(leading.first.state).items() if ids == varied_ids.get(table)}
    earlier_ids = new_ids(following.first.state)
    following_ids = {table: ids - earlier_ids.get(table, set()) for table, ids in new_ids(following.last.state).items()}
    responses = [oracle.with_responses({}, {index: answer}) for answer in (leading.first_answer, following.last_answer)]
    masked_paths = {mask.path for mask in oracle.masks}
    for mask in learn_unshifted_ids(responses[0], responses[1], leading_ids, following_ids):
        if mask.path not in masked_paths:
            oracle.masks[mask] = None


def _only_reads(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request succeeds without changing the state. Its response is then its only result."""
    read = runs.alone(position).first
    return is_success(read.statuses[0]) and not read.state


def _refuse_unrepeatable_request(runs: SerialRuns, position: int) -> None:
    """Raise `ArgumentError` if a request has no repeatable effect even by itself, so that no trial can be judged."""
    alone = runs.alone(position)
    state = alone.first.state
    varied_state = runs.serial(Order.of(position), Variation.OTHER_SEED).first.state
    masks = list(learn_masks(state, varied_state))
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


def _is_counter(runs: SerialRuns, position: int, mask: Noise) -> bool:
    """Tell whether a request adds a fixed amount to a number. With random test data, a mask would hide its lost updates."""
    if not any(increases(runs.alone(position).first.state, mask.path)):
        return False
    for variation in (Variation.NONE, Variation.OTHER_SEED):
        once = runs.serial(Order.of(position), variation).first.state
        twice = runs.serial(Order.of(position, position), variation).last.state
        if not adds_up(once, twice, mask.path):
            return False
    return True
