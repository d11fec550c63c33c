"""Detect a vacuous Pass: a test that held only because its assertions or faults tested nothing.

A *goal* is something that must happen in at least one example, such as a fault having an effect
(see `goals.py`). The `goals_of_*` functions compute the goals of one example, and `add_goals`
merges them across a search. At the end, pytest and `sweep` call `missed_goals` to tell the user
what was never exercised. A goal that is absent from a mapping does not apply to the test.

For example, "at most 3 `Elected` events" has the goal `Goal(GoalKind.EVENT, "Elected")`. An example
without elections maps it to False, and a single example that maps it to True satisfies it for the
whole search. A missed goal makes the search Inconclusive, unless it only warns. Each kind
needs an entry in `_MESSAGES` or in `DriverKind.goal_messages`, where `{}` stands for the goal's subject.

*Counters* are the totals of a run, keyed by a fault kind (`partition`) or by a prefixed name
(`event:Elected`). A fault is counted only if it had an effect, as `counters` defines it.
"""

from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from simharness.search.coverage.counters import BY_HAND, coverage_of, injected_kinds, scenario_faults
from simharness.search.coverage.goals import CLAIM, EFFECT, INJECTED, WORK, Goal, GoalKind, Goals
from simharness.search.declared_assertions import Declared
from simharness.simulator.checks.counts import EventCount, EventRate
from simharness.simulator.checks.histories.operations import INVOKE, read_operations
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.checks.typo_hint import recordable_event_kinds
from simharness.simulator.engine.records import OPERATION, EventRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import driver_kind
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
_MESSAGES: Final[Mapping[str, str]] = {
    GoalKind.CLAIM: "there is no assertion: set `assertions`, or write `assert` in a rule or an invariant",
    GoalKind.STEP: "{} never ran, so its `assert` tested nothing. Check its precondition and its bundles, or run more examples",
    GoalKind.ANSWER: (
        "no command {} got the answer `ok` in time. "
        "Let the host return `sim.host.Answer`, or use `submit`, which does not wait"
    ),
    GoalKind.OPERATION: (
        "no operation {} got the answer `ok`, so the history does not test it. "
        "Check the servers and the clients' timeout"
    ),
    GoalKind.SETUP: "{} has fixtures or set-up functions, which a sweep does not run. Run it with pytest, whose verdict may differ",
    GoalKind.ASSERTION: "every verdict of {} is Inconclusive",
    GoalKind.TEMPLATE: "{} gave no assertion in any example. It needs peers of its kind, a quiet phase (`quiet_ms`) or its fault",
    GoalKind.EVENT: "no {} occurred in any example, so its upper bound tested nothing. Use `max = 0` if it must never occur",
    GoalKind.NAME: "no host records {}. Correct the name, or add it to the `event_kinds` of the host kind",
    GoalKind.TRIGGER: "no {} occurred in any example, so no fault followed it. Correct `sim.after_events`, or run more examples",
    GoalKind.FOLLOWED: (
        "no fault followed {} in any example. The event must occur before the quiet phase, at a peer that faults may hit. "
        "Correct `sim.after_events` or `max_duration_ms`, or run more examples"
    ),
    GoalKind.PEER: "faults are limited to {}, which no example has. Correct `peers` of the faults",
    GoalKind.FAULT: (
        "the fault {} cannot apply to any example: no peer accepts it, or it needs more peers, links or relays. "
        "Remove it"
    ),
    GoalKind.LEADER: (
        "the function `leader` or `is_leader` named no leader in any example: it found none, or could not reach the services. "
        "Correct it, or remove it to have the leader guessed"
    ),
    GoalKind.EFFECT: "no fault had an effect in any example. Choose faults that hit what the hosts do, or run more examples",
    GoalKind.CUSTOM_EFFECT: (
        "the fault {} had no effect in any example: its `apply` returned False, or its peer was down. "
        "Correct it, or run more examples"
    ),
    GoalKind.PROGRAM: "no example met {}",
    GoalKind.PREMISE: "{}",
    GoalKind.WARNING: "{}",
}
_NO_EFFECT_IN_FILE: Final = (
    "no {} of this file had an effect, so the run shows neither a bug nor its fix. "
    "Move the faults, or run the property again and keep its new file. If that is intended, see `# effects:` of the header"
)
_ZERO_COUNTERS: Final = {
    "precondition": "every verdict of {} is Inconclusive",
    "drop": "no message was dropped for the reason {}",
    "event": "no host recorded {}",
}
_MAX_REASONS: Final = 2
_FEW_EXAMPLES: Final = 10
"""With fewer examples, ineffective faults are blamed on the short search rather than on the test."""
_NO_EXAMPLE: Final = "no example was judged. `phases` of Hypothesis' loaded profile must have `Phase.generate`"
_NO_TIME: Final = (
    "the search was too short: no example finished with a verdict. "
    "Nothing failed, but that is not a Pass. Raise --sim-seconds, which includes the start of any services"
)
_TOO_SHORT: Final = (
    "the search was too short for any fault to have an effect: {}. Nothing failed, but that is not a Pass. "
    "Raise the number of examples or the time (--sim-examples, --sim-seconds). "
    "If that does not help, check that the peers still send messages when the faults begin"
)


def add_goals(total: Goals, goals: Mapping[Goal, bool]) -> None:
    """Add the goals of one example to those of its property."""
    for goal, is_reached in goals.items():
        total[goal] = is_reached or total.get(goal, False)


def missed_goals(total: Mapping[Goal, bool], examples: int = _FEW_EXAMPLES) -> list[str]:
    """Return a message, with a remedy, for each goal that none of the `examples` has reached."""
    missed = [goal for goal, is_reached in total.items() if not is_reached and goal.kind not in _ONLY_WARN]
    messages = []
    if EFFECT in missed or INJECTED in missed:
        # If we know why the faults did nothing, report that cause instead.
        other_goals = [goal for goal in missed if goal not in (EFFECT, INJECTED)]
        if WORK in missed:
            missed = other_goals
        elif examples < _FEW_EXAMPLES:
            missed = other_goals
            messages.append(_TOO_SHORT.format("1 example" if examples == 1 else f"{examples} examples"))

    occurred = [goal.subject for goal, is_reached in total.items() if is_reached and goal.kind == GoalKind.READ]
    for goal in missed:
        message = _message_of(goal)
        if goal.kind == GoalKind.READ:
            message += _suggestion(goal.subject, occurred)
        elif goal.kind == GoalKind.ASSERTION:
            message += f": {why_inconclusive(total, goal.subject)}"
        messages.append(message)
    return messages


def _message_of(goal: Goal) -> str:
    messages = _MESSAGES if goal.kind in _MESSAGES else driver_kind().goal_messages
    return messages.get(goal.kind, f"no example reached the goal {goal.kind} {{}}").format(goal.subject)


def missed_program_goals(total: Mapping[Goal, bool]) -> list[str]:
    """Return a warning for each goal that only warns, and that no example has reached."""
    missed = [goal for goal, is_reached in total.items() if not is_reached and goal.kind in _ONLY_WARN]
    return [_message_of(goal) for goal in sorted(missed)]


def why_inconclusive(total: Mapping[Goal, bool], assertion: str) -> str:
    """Return the first few reasons that the Inconclusive verdicts of an assertion gave, each with its next step.

    `assertion` is a kind of assertion, with or without its arguments in parentheses.
    """
    explanations = [goal for goal in total if goal.kind == GoalKind.REASON]
    reasons = [goal.reason for goal in explanations if assertion in (goal.subject, goal.subject.partition("(")[0])]
    return "; ".join(reasons[:_MAX_REASONS])


def why_vacuous(total: Mapping[Goal, bool], examples: int, *, is_timed: bool = False) -> list[str]:
    """Return the reasons why a search without failures is still not a Pass, if there are any."""
    if total:
        return missed_goals(total, examples)
    # Every judged example reports at least the goal `CLAIM`, so none was judged.
    return [_NO_TIME if is_timed else _NO_EXAMPLE]


def why_file_is_vacuous(
    run: Run, effects: Iterable[str] | None, counters: Mapping[str, int], kinds: KindRegistry
) -> list[str]:
    """Return the reasons why the run of a scenario file has tested nothing, although all its verdicts are Pass.

    `effects` is as in the file's `Header`. Correct code may miss the other goals of a search in a single run,
    for example by refusing a request.
    """
    scenario = run.scenario
    effective = effective_kinds(run, counters)
    if effects is not None:
        idle = [kind for kind in effects if kind not in effective]
    else:
        idle = [] if effective or ENDS.issuperset(injected_kinds(scenario)) else ["fault"]
    reasons = [_NO_EFFECT_IN_FILE.format(_join_with_or(idle))] if idle else []
    for assertion in scenario.assertions:
        if isinstance(assertion, EventCount | EventRate):
            goals = _goals_of_bound(assertion, run, counters, kinds)
            reasons += [
                _message_of(goal) for goal, is_reached in goals if goal.kind == GoalKind.NAME and not is_reached
            ]
    return reasons


def effective_kinds(run: Run, counters: Mapping[str, int]) -> tuple[str, ...]:
    """Return the kinds of the scenario's faults that had an effect, without repairs."""
    faults = scenario_faults(run.records, run.scenario, coverage_of(run.records, run.scenario))
    kinds = {
        fault.kind for fault in faults if counters.get(fault.kind) or isinstance(fault, _FAULTS_WITH_HIDDEN_EFFECTS)
    }
    return tuple(sorted(kinds - ENDS))


def missed_counters(required: Iterable[str], counters: Mapping[str, int], injected: set[str]) -> list[str]:
    """Return a line that names the required counters that stayed zero; none if all were reached."""
    missed = [name for name in required if not counters.get(name)]
    faults = [name for name in missed if is_fault_kind(name)]
    ineffective = [kind for kind in faults if kind in injected]
    untried = [kind for kind in faults if kind not in injected]
    parts = []
    if ineffective:
        parts.append(f"no {_join_with_or(ineffective)} had an effect")
    if untried:
        parts.append(f"the search never tried {_join_with_or(untried)}")
    for name in missed:
        if name not in faults:
            prefix, _, subject = name.partition(":")
            template = _ZERO_COUNTERS.get(prefix, f"no {prefix} {{}}")
            parts.append(template.format(subject))
    return [", ".join(parts)] if parts else []


def _join_with_or(names: list[str]) -> str:
    *others, last = names
    return f"{', '.join(others)} or {last}" if others else last


def _suggestion(kind: str, occurred: Iterable[str]) -> str:
    by_lower_case = {name.lower(): name for name in sorted(occurred)}
    close = [by_lower_case[name] for name in get_close_matches(kind.lower(), by_lower_case)]
    return f". Did you mean {' or '.join(close)}?" if close else ""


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
