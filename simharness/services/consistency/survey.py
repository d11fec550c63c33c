"""Decide which trials a consistency check should run, and how soon.

A trial either races two of the test's requests or hits one request with a fault. Requests are
identified by their position in the `check_consistency` block, counting from 1.

Trials are discovered in two stages:

1. `survey` replays each request to see whether it writes (even a GET can). Each request that does
   gets faults at its writes, and is raced against itself and against every other request.
2. Once a pair has been sent simultaneously, `after_trial` adds its "hold" trials, which pause one
   request just before a write so that the other can overtake it.

The planner runs the trials with the lowest cost first. Cost is our guess at how unlikely a trial
is to find a bug, and has nothing to do with its running time.
"""

from collections.abc import Iterator
from itertools import combinations_with_replacement
from typing import Final

from simharness.processes.shared.table_changes import State
from simharness.search.coverage.trial_list import CheckFindings, ListedTrial
from simharness.services.consistency.serial_runs import SerialRuns
from simharness.services.consistency.states import mask_name
from simharness.services.shared.consistency_script import is_success
from simharness.simulator.process_formats.consistency import ConsistencyTrial, Disturbance
from simharness.simulator.process_formats.interactions import RequestEffect
from simharness.support.run_context.progress import stage

# Double submits go first, so that a short search covers as many writing requests as it can.
_COST_DOUBLE_SUBMIT: Final = 0
_COST_LIKELY_CONFLICT: Final = 1
_COST_DISJOINT_TABLES: Final = 3
_COST_UNLIKELY_CONFLICT: Final = 6
_FAULT_COSTS: Final[dict[Disturbance, int]] = {"lose_reply": 1, "lose_request": 1, "crash": 2}


def survey(runs: SerialRuns) -> CheckFindings:
    """Replay each request on its own, and list the trials that the search starts with."""
    options = runs.options
    requests = runs.baseline.requests.values()
    total_steps = 2 * len(requests)

    # Serial runs are slow but cached. Make them up front, where we can report progress.
    for position in range(1, len(requests) + 1):
        with stage(f"serial runs, step {position} of {total_steps}"):
            runs.serial((position,))

    findings = CheckFindings(ignored=options.ignore, accept=options.accept, not_tried=list(_coverage_gaps(runs)))
    for position, request in enumerate(requests, start=1):
        with stage(f"serial runs, step {len(requests) + position} of {total_steps}"):
            findings.masks.extend(mask_name(mask) for mask in runs.masks_of(position))
            findings.matched.extend(dict.fromkeys(runs.serial((position,)).ignored))
            if not (_succeeds(runs, position) and _changed_tables(runs, position)):
                continue
            findings.changes_state = True
            server = runs.service_of(request)
            if options.races and not findings.overlaps.get(server):
                findings.overlaps[server] = runs.can_overlap(position)

    # If nothing changes, or a server handles only one request at a time, passing would prove
    # nothing. The search reports such a check as vacuous.
    if findings.changes_state and all(findings.overlaps.values()):
        findings.trials = list(_initial_trials(runs))
    return findings


def after_trial(runs: SerialRuns, trial: ConsistencyTrial, accepted: list[str]) -> CheckFindings:
    """Return what a finished trial adds to the report, and any trials that follow from it.

    `accepted` holds the entries of the user's `accept=` list that the trial relied on.
    """
    masks = [mask_name(mask) for mask in runs.oracle(trial).masks]
    findings = CheckFindings(masks=masks, accepted=accepted)
    if trial.fault is not None:
        return findings

    earlier, later = trial.requests
    later_can_follow = is_success(runs.serial((earlier, later)).statuses[1])
    later_can_lead = is_success(runs.serial((later, earlier)).statuses[0])
    later_works_in_test = _succeeds(runs, later) and _changed_tables(runs, later)
    if later_works_in_test and not (later_can_follow or later_can_lead):
        findings.not_tried.append(f"{runs.title(trial.requests)}, which needs a request between them")

    # A request that cannot go first probably needs an id that the other one returns.
    cost = _race_cost(runs, earlier, later) if later_can_lead else _COST_UNLIKELY_CONFLICT
    findings.trials.extend(_trials_at_writes(runs, (earlier, later), "hold", cost))
    if earlier != later:
        findings.trials.extend(_trials_at_writes(runs, (later, earlier), "hold", cost))
    return findings


def _initial_trials(runs: SerialRuns) -> Iterator[ListedTrial]:
    for pair in combinations_with_replacement(runs.names, 2):
        earlier, later = pair
        if not (_writes(runs, earlier) or _writes(runs, later)):
            continue
        if runs.options.races:
            cost = _COST_DOUBLE_SUBMIT if earlier == later else _race_cost(runs, earlier, later)
            yield ListedTrial(runs.trial(pair), runs.title(pair), "at the same time", cost)
        if runs.options.faults and earlier == later:
            for kind, cost in _FAULT_COSTS.items():
                yield from _trials_at_writes(runs, (earlier,), kind, cost)


def _race_cost(runs: SerialRuns, earlier: int, later: int) -> int:
    """Guess how unlikely two requests are to conflict, given that at least one of them writes."""
    share_a_table = any(table in _changed_tables(runs, later) for table in _changed_tables(runs, earlier))
    if earlier == later or share_a_table:
        return _COST_LIKELY_CONFLICT
    if not (_succeeds(runs, earlier) and _succeeds(runs, later)):
        # A refusal hints at competition: the other request may have taken the last seat.
        return _COST_LIKELY_CONFLICT
    if _writes(runs, earlier) and _writes(runs, later):
        # Still worth trying, because write skew does not need a shared table.
        return _COST_DISJOINT_TABLES
    return _COST_UNLIKELY_CONFLICT


def _trials_at_writes(
    runs: SerialRuns, order: tuple[int, ...], kind: Disturbance, base_cost: int
) -> Iterator[ListedTrial]:
    """Yield one trial for each write at which `kind` can hit the first request in `order`."""
    points = runs.fault_points(order, kind)
    sites = list(dict.fromkeys(point.site for point in points))
    if kind in ("lose_request", "crash"):
        # Failing at a late write leaves the most work half done.
        sites.reverse()

    for point in points:
        description = str(point)
        if order[0] != order[-1]:
            description = f"in {runs.names[order[0]]}, {description}"
        site_rank = sites.index(point.site) + 1
        # Repeat visits get expensive quickly, so that a polling loop cannot crowd out other writes.
        cost = base_cost * site_rank * point.nth**2
        yield ListedTrial(runs.trial(order, point), runs.title(order), description, cost)


def _coverage_gaps(runs: SerialRuns) -> Iterator[str]:
    """Describe what no trial will cover, for the report's "Not tried" list."""
    options = runs.options
    for position, name in runs.names.items():
        run = runs.serial((position,))
        if not _succeeds(runs, position):
            yield f"a successful {name}, which answered {run.statuses[0] or 'nothing'}"
        elif options.races and _changed_tables(runs, position) and not runs.fault_points((position,), "hold"):
            yield f"races inside {name}, which sends no statement that can be held"
        for visit in run.visits:
            site = visit.interaction.site
            can_read_state = options.observes or site.other in options.sql_servers
            if site.type == "request" and not can_read_state:
                yield f"the state of `{site.other}` (observe=)"

    for peer in runs.baseline.other_servers:
        yield f"the test's messages to `{peer}`, which are not HTTP"
    yield f"races in work more than {options.settle_ms // 1_000} s after a request (settle_seconds)"
    yield "a comparison of responses"
    yield "three requests at once, and holds between two reads" if options.races else "races (races=False)"
    yield "crashes of databases and brokers" if options.faults else "faults (faults=False)"


def _succeeds(runs: SerialRuns, position: int) -> bool:
    return is_success(runs.serial((position,)).statuses[0])


def _changed_tables(runs: SerialRuns, position: int) -> State:
    return runs.serial((position,)).states[0]


def _writes(runs: SerialRuns, position: int) -> bool:
    """Return whether a request writes anything, even if no table ends up different."""
    if _changed_tables(runs, position):
        return True
    visits = runs.serial((position,)).visits
    return any(visit.interaction.effect is RequestEffect.WRITE for visit in visits)
