"""Interpret the events that the test peer recorded during a run, for `search.py`.

The test function runs in its own simulated process, the *test peer*, so its skips and set-up errors
cannot reach pytest as exceptions. They arrive as events, which are dictionaries:

- `TestImported`: `system` outlines the `sim.system(...)` that the peer saw when it imported the test.
- `TestRejected`: the test ended without a verdict. It has a `cause` (a `Rejection`) and a `reason`.
- `FaultsBegan`: a `world.faults` block began. `faults` lists the kinds of fault that can apply, and
  `is_alone` says whether the block targets only the test function.

This module also computes a run's *goals*, which guard against a search that passes without testing
anything. In the dictionary of one run, a goal is:

- absent, if this run does not require it;
- False, if this run requires it but did not reach it, so the search passes only if another run does;
- True, if this run reached it, which settles it for the whole search.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

import pytest

from simharness.processes.shared.service_events import FAULTS_BEGAN, LEADER_NAMED, TEST_IMPORTED, TEST_PEER, Rejection
from simharness.search.coverage.goals import EFFECT, INJECTED, LEADER, WORK, Goal, GoalKind, Goals
from simharness.services.coverage import blocks_of, goals_of_reads
from simharness.services.runtime import NeedsExecutablesError
from simharness.services.shared.world_requests import CHECK
from simharness.services.system.definitions import ServiceTest
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.run import Run
from simharness.support.errors import ArgumentError

EventsByKind = defaultdict[str, list[Mapping[str, Any]]]
"""The test peer's events, by kind. A kind that did not occur gives an empty list."""


def events_of_test(run: Run) -> EventsByKind:
    """Group the test peer's events by kind."""
    events: EventsByKind = defaultdict(list)
    for record in run.records:
        if isinstance(record, EventRecord) and record.host_id == TEST_PEER:
            events[record.event["kind"]].append(record.event)
    return events


def require_same_system(test: ServiceTest, events: EventsByKind) -> EventsByKind:
    """Raise if importing the module in the test peer gave a different system, since a run would mix the two.

    Return `events` unchanged, as the result of `Searchable.check`.
    """
    here = test.system.outline()
    for event in events[TEST_IMPORTED]:
        there = event["system"]
        for option in here | there:
            if here.get(option) != there.get(option):
                rule = (
                    f"is {here.get(option, 'missing')} here, but {there.get(option, 'missing')} in the test peer. "
                    "That peer imports the module again, without your shell's variables. "
                    'Pass on those that the module reads: `sim.system(..., test={"env": {NAME: value}})`'
                )
                raise ArgumentError(f"{test.function.__name__}: {option}", rule)
    return events


def raise_if_test_must_stop(name: str, event: Mapping[str, Any]) -> None:
    """Raise if a `TestRejected` event concerns the whole test. Return if it only discards one example.

    A skip, xfail or exit is raised again in this process, and a mistake in the test raises `ArgumentError`.

    Call `Searchable.check` on the run first. It raises for the two causes that are not handled here:
    `OTHER_PEERS` (in `require_same_system`) and `NOT_RUN` (in `existing_tests.py`).
    """
    __tracebackhide__ = True
    cause = Rejection(event["cause"])
    if cause is Rejection.EXIT:
        pytest.exit(event["reason"], event["returncode"])
    if cause is Rejection.XFAIL:
        pytest.xfail(event["reason"])
    if cause is Rejection.SKIP:
        pytest.skip(event["reason"])
    if cause is Rejection.CANNOT_CHECK:
        raise ArgumentError(event["where"], event["reason"])
    if cause is Rejection.NEEDS_EXECUTABLES:
        raise NeedsExecutablesError(CHECK, reason="the test uses `world.check_consistency`")
    if cause is Rejection.NOT_IMPORTED:
        rule = (
            f"its module fails to import in the test peer: {event['reason'].rstrip('.')}. "
            "That peer lacks your shell's variables and runs no pytest hooks or plugins. "
            'Pass variables with `sim.system(..., test={"env": {NAME: value}})`, and move other set-up to the top of the module'
        )
        raise ArgumentError(name, rule)
    if cause is Rejection.OTHER_PARAMETERS:
        raise ArgumentError(name, f"must take its arguments by name: {event['reason']}")
    assert cause in (Rejection.ASSUME, Rejection.NOTHING_TO_JUDGE), "`require_same_system` has refused other peers"


def checker_note_of(event: Mapping[str, Any]) -> str:
    """Return why a checker had nothing to judge, or an empty string if a `TestRejected` event has another cause."""
    return event["reason"] if Rejection(event["cause"]) is Rejection.NOTHING_TO_JUDGE else ""


def goals_of_faults(run: Run, events: EventsByKind, *, needs_effect: bool) -> Goals:
    """Map the goals of an ordinary service test to whether this run reached them.

    With `needs_effect`, the events that the test reads must occur, and a test with a `world.faults`
    block must suffer a fault that has an effect.
    """
    blocks = events[FAULTS_BEGAN]
    # These goals require nothing. They tell the search's result which kinds of fault were possible.
    goals = {Goal(GoalKind.FAULT, kind): True for block in blocks for kind in block["faults"]}
    if not needs_effect:
        return goals
    goals |= goals_of_reads(run)
    if any(block.get("has_leader") for block in blocks):
        goals[LEADER] = bool(events[LEADER_NAMED])
    if blocks:
        # Triggered faults hit services, and timed faults hit the test function. The latter count
        # only if a block targets the test function alone.
        hit_services = bool(run.scenario.triggered)
        hit_function = bool(run.scenario.mutations) and any(block["is_alone"] for block in blocks)
        goals[EFFECT] = False  # only declared here; effects are counted when the run is judged
        goals[INJECTED] = hit_services or hit_function
        goals[WORK] = any(block.has_work for block in blocks_of(run.records))
    return goals
