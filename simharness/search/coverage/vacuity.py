"""Detect a vacuous Pass: a test that held only because its assertions or faults tested nothing.

A *goal* is something that must happen in at least one example, such as a fault having an effect
(see `goals.py`). The `goals_of_*` functions compute the goals of one example, and `add_goals`
merges them across a search. At the end, `missed_goals` lists what was never exercised, and
`report/vacuity_text.py` words that. A goal that is absent from a mapping does not apply to the test.

For example, "at most 3 `Elected` events" has the goal `Goal(GoalKind.EVENT, "Elected")`. An example
without elections maps it to False, and a single example that maps it to True satisfies it for the
whole search. A missed goal makes the search Inconclusive, unless it only warns.

*Counters* are the totals of a run, keyed by a fault kind (`partition`) or by a prefixed name
(`event:Elected`). A fault is counted only if it had an effect, as `counters` defines it.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from simharness.search.coverage.counters import BY_HAND, coverage_of, scenario_faults
from simharness.search.coverage.goals import CLAIM, EFFECT, Goal, GoalKind, Goals
from simharness.search.declared_assertions import Declared
from simharness.simulator.checks.counts import EventCount, EventRate
from simharness.simulator.checks.histories.operations import INVOKE, read_operations
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.checks.typo_hint import recordable_event_kinds
from simharness.simulator.engine.records import OPERATION, EventRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.fault_classes import ENDS, is_fault_kind
from simharness.simulator.run import Run
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.custom import FAULT_APPLIED, CustomFault
from simharness.simulator.scenario.faults.peers import PeerKill, PeerSlow, ProcessExit, ProcessSignal
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario

_FAULTS_WITH_HIDDEN_EFFECTS: Final = (PeerKill, PeerSlow, ProcessExit, ProcessSignal)
"""These count as soon as they are applied, because their effect inside a process may leave no record."""
_HISTORY_CHECKS: Final = ("linearizable", "sequentially_consistent")
_ONLY_WARN: Final = (GoalKind.PROGRAM, GoalKind.WARNING)


def add_goals(total: Goals, goals: Mapping[Goal, bool]) -> None:
    """Add the goals of one example to those of its property."""
    for goal, is_reached in goals.items():
        total[goal] = is_reached or total.get(goal, False)


def missed_goals(total: Mapping[Goal, bool], *, only_warn: bool = False) -> list[Goal]:
    """Return the goals that no example has reached: those that make a search Inconclusive, or those that only warn."""
    return [goal for goal, is_reached in total.items() if not is_reached and (goal.kind in _ONLY_WARN) == only_warn]


def missed_counters(required: Iterable[str], counters: Mapping[str, int]) -> list[str]:
    """Return the required counters that have stayed zero."""
    return [name for name in required if not counters.get(name)]


def misspelt_events(run: Run, counters: Mapping[str, int], kinds: KindRegistry) -> list[Goal]:
    """Return the goals of the events that an assertion forbids although no host can record them."""
    goals: Goals = {}
    for assertion in run.scenario.assertions:
        if isinstance(assertion, EventCount | EventRate):
            goals.update(_goals_of_bound(assertion, run, counters, kinds))
    return [goal for goal in missed_goals(goals) if goal.kind == GoalKind.NAME]


def effective_kinds(run: Run, counters: Mapping[str, int]) -> tuple[str, ...]:
    """Return the kinds of the scenario's faults that had an effect, without repairs."""
    faults = scenario_faults(run.records, run.scenario, coverage_of(run.records, run.scenario))
    kinds = {
        fault.kind for fault in faults if counters.get(fault.kind) or isinstance(fault, _FAULTS_WITH_HIDDEN_EFFECTS)
    }
    return tuple(sorted(kinds - ENDS))


def goals_of_templates(declared: Iterable[Declared], facts: Facts) -> Goals:
    """Return whether each template gives an assertion for a run."""
    goals: Goals = {}
    for index, item in enumerate(declared):
        if isinstance(item, AssertionTemplate):
            name = item.bind.__qualname__.partition(".<locals>")[0]
            goals[Goal(GoalKind.TEMPLATE, f"{name} (assertions[{index}])")] = any(True for _ in item(facts))
    return goals


def goals_of_run(run: Run, counters: Mapping[str, int], declared: Mapping[Goal, bool], kinds: KindRegistry) -> Goals:
    """Return the goals of an example: those that its property has `declared`, and those of plugins and assertions."""
    goals = {**declared, CLAIM: bool(run.verdicts) or declared.get(CLAIM, False)}
    coverage = coverage_of(run.records, run.scenario)
    if EFFECT in goals:
        faults = scenario_faults(run.records, run.scenario, coverage)
        goals[EFFECT] = _has_effect(faults, counters)
        add_goals(goals, _goals_of_custom_faults(faults, run))
    for goal in declared:
        if goal.kind == GoalKind.TRIGGER:
            goals[goal] = bool(counters.get(f"event:{goal.subject}"))
            if goals[goal]:
                goals.setdefault(Goal(GoalKind.FOLLOWED, goal.subject), False)
    add_goals(goals, coverage.goals)
    for assertion, verdict in zip(run.scenario.assertions, run.verdicts, strict=True):
        decided = _verdict_goal(assertion, run.scenario)
        add_goals(goals, {decided: verdict.outcome != "Inconclusive"})
        if verdict.outcome == "Inconclusive":
            goals[Goal(GoalKind.REASON, decided.subject, str(verdict.note))] = True
        if isinstance(assertion, EventCount | EventRate):
            add_goals(goals, dict(_goals_of_bound(assertion, run, counters, kinds)))
        elif kind_of(assertion) in _HISTORY_CHECKS:
            add_goals(goals, _goals_of_history(run))
    return goals


def _has_effect(faults: Iterable[Mutation], counters: Mapping[str, int]) -> bool:
    """Return whether one of the scenario's faults had an effect, ignoring those that a test injects itself."""
    effective = sum(number for name, number in counters.items() if is_fault_kind(name) and name not in ENDS)
    if effective > counters.get(BY_HAND, 0):
        return True
    return any(isinstance(fault, _FAULTS_WITH_HIDDEN_EFFECTS) for fault in faults)


def _goals_of_custom_faults(faults: Iterable[Mutation], run: Run) -> Goals:
    """Return whether each of the user's fault classes had an effect, so that no other fault can hide an idle one."""
    goals: Goals = {}
    for fault in faults:
        if isinstance(fault, CustomFault) and fault.must_have_effect:
            has_effect = any(event.event == fault.applied_event() for event in run.trace.of_kind(FAULT_APPLIED))
            add_goals(goals, {Goal(GoalKind.CUSTOM_EFFECT, fault.kind): has_effect})
    return goals


def _goals_of_history(run: Run) -> Goals:
    """Return whether each call that a client has tried was answered. A store that refuses all writes is linearizable too."""
    events = run.trace.of_kind(OPERATION)
    operations = read_operations((event.host, event.event) for event in events)
    goals: Goals = {}
    for event in events:
        if event.event["type"] == INVOKE:
            goals[Goal(GoalKind.OPERATION, str(event.event["call"]))] = False
    for operation in operations:
        if operation.is_ok:
            goals[Goal(GoalKind.OPERATION, str(operation.call))] = True
    return goals


def _verdict_goal(assertion: Assertion, scenario: Scenario) -> Goal:
    """Return the goal that an assertion is decided."""
    parameters = assertion.identifying_parameters(scenario.host_ids)
    arguments = ", ".join(f"{name}={value}" for name, value in parameters.items())
    return Goal(GoalKind.ASSERTION, kind_of(assertion) + (f"({arguments})" if arguments else ""))


def _goals_of_bound(
    assertion: EventCount | EventRate, run: Run, counters: Mapping[str, int], kinds: KindRegistry
) -> Iterator[tuple[Goal, bool]]:
    """Yield the goal of an upper bound: its event occurs, or with a bound of zero, it could occur."""
    kind = assertion.event_kind
    peer = getattr(assertion, "peer", None)
    maximum = assertion.max if isinstance(assertion, EventCount) else assertion.max_per_window
    occurred = bool(counters.get(f"event:{kind}")) or kind == "Mutation"  # the counters leave out faults
    if not maximum:
        yield Goal(GoalKind.NAME, kind), occurred or _may_record(run.scenario, kinds, kind)
    elif peer is None:
        yield Goal(GoalKind.EVENT, kind), occurred
    else:
        peer_events = (record for record in run.records if isinstance(record, EventRecord) and record.host_id == peer)
        yield Goal(GoalKind.EVENT, f"{kind} of {peer}"), any(record.event["kind"] == kind for record in peer_events)


def _may_record(scenario: Scenario, kinds: KindRegistry, event_kind: str) -> bool:
    known, is_complete = recordable_event_kinds(
        kinds.get(tag) for tag in dict.fromkeys(peer.kind for peer in scenario.peers)
    )
    return event_kind in known or not is_complete
