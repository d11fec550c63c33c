"""Lists the trials of a consistency check.

Each request first runs by itself, which shows whether it writes: even a GET may. A request that writes
is paired with itself and with every other one. Whether two requests change the same table only sorts the list, since a write skew
needs no common row. A pair first runs simultaneously. Its serial runs then show the writes before which one request is held.
"""

from collections.abc import Iterator
from itertools import combinations_with_replacement
from typing import Final

from simharness.search.coverage.trial_list import CheckFindings, ListedTrial
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.services.consistency.states import mask_name
from simharness.services.shared.consistency_script import is_success
from simharness.simulator.process_formats.consistency import ConsistencyTrial, Disturbance
from simharness.simulator.process_formats.interactions import RequestEffect
from simharness.support.run_context.progress import stage

_OTHER_TABLES: Final = 3
_SELDOM: Final = 6
"""The weights of pairs that seldom conflict. Trials run in the order of their weight, times the place of their write."""
_FAULT_WEIGHTS: Final[dict[Disturbance, int]] = {"lose_reply": 1, "lose_request": 1, "crash": 2}


def _succeeds_and_writes(runs: SerialRuns, position: int) -> bool:
    seen = runs.serial((position,))
    return is_success(seen.statuses[0]) and bool(seen.states[0])


def _weight(runs: SerialRuns, pair: tuple[int, ...]) -> int | None:
    """Return the weight of a pair; None if neither request writes."""
    first, second = alone = [runs.serial((position,)) for position in pair]
    writes = [
        bool(seen.states[0]) or any(visit.interaction.effect is RequestEffect.WRITE for visit in seen.visits)
        for seen in alone
    ]
    if not any(writes):
        return None
    # The second may be refused only because the first has taken the last seat.
    if (
        pair[0] == pair[1]
        or any(table in second.states[0] for table in first.states[0])
        or not all(is_success(seen.statuses[0]) for seen in alone)
    ):
        return 1
    return _OTHER_TABLES if all(writes) else _SELDOM


def _at_writes(runs: SerialRuns, order: tuple[int, ...], kind: Disturbance, weight: int) -> Iterator[ListedTrial]:
    """Yield a trial for each write of the first request. Further visits of a site cost more, so polling comes last."""
    points = runs.fault_points(order, kind)
    sites = list(dict.fromkeys(point.site for point in points))
    if kind != "hold":  # a fault at a late write leaves the most work half done
        sites = sites if kind == "lose_reply" else sites[::-1]
    for point in points:
        description = f"in {runs.names[order[0]]}, {point}" if order[0] != order[-1] else str(point)
        cost = weight * (sites.index(point.site) + 1) * point.nth**2
        yield ListedTrial(runs.trial(order, point), runs.title(order), description, cost)


def survey(runs: SerialRuns) -> CheckFindings:
    """Run each request of a baseline by itself, and list the first trials."""
    options, count = runs.options, len(runs.baseline.requests)
    for position in range(1, count + 1):  # `_gaps` would make these runs without showing progress
        with stage(f"serial runs, step {position} of {2 * count}"):
            runs.serial((position,))
    found = CheckFindings(ignored=options.ignore, accept=options.accept, not_tried=list(_gaps(runs)))
    for position, request in enumerate(runs.baseline.requests.values(), 1):
        with stage(f"serial runs, step {count + position} of {2 * count}"):
            found.masks += map(mask_name, runs.masks_of(position))
            found.matched += dict.fromkeys(runs.serial((position,)).ignored)
            if _succeeds_and_writes(runs, position):
                found.changes_state = True
                if options.races and not found.overlaps.get(server := runs.service_of(request)):
                    found.overlaps[server] = runs.can_overlap(position)
    if found.changes_state and all(found.overlaps.values()):
        found.trials = list(_first_trials(runs))
    return found


def _first_trials(runs: SerialRuns) -> Iterator[ListedTrial]:
    for pair in combinations_with_replacement(runs.names, 2):
        weight, is_twice = _weight(runs, pair), pair[0] == pair[1]
        if weight and runs.options.races:
            # Double submits come first, so that even a short search tests every request. They need only one serial order.
            yield ListedTrial(runs.trial(pair), runs.title(pair), "at the same time", 0 if is_twice else weight)
        if weight and runs.options.faults and is_twice:
            for kind, own_weight in _FAULT_WEIGHTS.items():
                yield from _at_writes(runs, pair[:1], kind, own_weight)


def _gaps(runs: SerialRuns) -> Iterator[str]:
    """Yield what the trials of a baseline leave out."""
    options = runs.options
    for position, name in runs.names.items():
        seen = runs.serial((position,))
        if not is_success(seen.statuses[0]):
            yield f"a successful {name}, which answered {seen.statuses[0] or 'nothing'}"
        elif options.races and seen.states[0] and not runs.fault_points((position,), "hold"):
            yield f"races inside {name}, which sends no statement that can be held"
        for site in [visit.interaction.site for visit in seen.visits]:
            if site.type == "request" and not (options.observes or site.other in options.sql_servers):
                yield f"the state of `{site.other}` (observe=)"
    yield from (f"the test's messages to `{peer}`, which are not HTTP" for peer in runs.baseline.other_servers)
    yield f"races in work more than {options.settle_ms // 1_000} s after a request (settle_seconds)"
    yield "a comparison of responses"
    yield "three requests at once, and holds between two reads" if options.races else "races (races=False)"
    yield "crashes of databases and brokers" if options.faults else "faults (faults=False)"


def after_trial(runs: SerialRuns, trial: ConsistencyTrial, accepted: list[str]) -> CheckFindings:
    """Return the masks of a finished trial. After the simultaneous run of a pair, also list its holds."""
    found, pair = CheckFindings(masks=list(map(mask_name, runs.oracle(trial).masks)), accepted=accepted), trial.requests
    if trial.fault is None:
        statuses = runs.serial(pair).statuses[1], runs.serial(pair[::-1]).statuses[0]
        weight = _weight(runs, pair) or 1
        if not any(map(is_success, statuses)) and _succeeds_and_writes(runs, pair[1]):
            found.not_tried.append(f"{runs.title(pair)}, which needs a request between them")
        if not is_success(statuses[1]):  # it probably needs the id that the first one returns
            weight = _SELDOM
        for order in dict.fromkeys((pair, pair[::-1])):
            found.trials += _at_writes(runs, order, "hold", weight)
    return found
