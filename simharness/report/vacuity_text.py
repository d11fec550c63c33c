"""Say what a test has left untested, and what to do about it. `search/coverage/vacuity.py` explains goals and counters.

Each kind of goal needs an entry in `_MESSAGES` or in `DriverKind.goal_messages`, where `{}` stands for its subject.
"""

from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import TYPE_CHECKING, Final

from simharness.search.coverage.counters import injected_kinds
from simharness.search.coverage.goals import EFFECT, INJECTED, WORK, Goal, GoalKind
from simharness.search.coverage.vacuity import effective_kinds, missed_counters, missed_goals, misspelt_events
from simharness.search.result import SearchResult
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.fault_classes import ENDS, is_fault_kind
from simharness.simulator.run import Run
from simharness.support.safe_repr import without_controls

if TYPE_CHECKING:  # it imports Hypothesis, which would slow `simharness run` down
    from simharness.search.options import Options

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


def why_vacuous(result: SearchResult, options: "Options") -> list[str]:
    """Return the reasons why a search without failures is still not a Pass, if there are any."""
    if not result.is_vacuous:
        return []
    if result.goals:
        reasons = describe_missed_goals(result.goals, result.counts.examples)
    else:
        reasons = [_NO_TIME if options.seconds else _NO_EXAMPLE]
    if options.fail_unreached:
        missed = describe_missed_counters(result.requires, result.counters, result.injected)
        reasons += [f"{line}. Run more examples, or stop requiring that" for line in missed]
    return reasons


def vacuity_report(result: SearchResult, options: "Options") -> str:
    """Return the text with which an Inconclusive search fails its test; empty for any other search."""
    return without_controls("\n".join(f"{result.name}: {line}" for line in why_vacuous(result, options)))


def describe_missed_goals(total: Mapping[Goal, bool], examples: int = _FEW_EXAMPLES) -> list[str]:
    """Return a message, with a remedy, for each goal that none of the `examples` has reached."""
    missed = missed_goals(total)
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


def goal_warnings(total: Mapping[Goal, bool]) -> list[str]:
    """Return a warning for each goal that only warns, and that no example has reached."""
    return [_message_of(goal) for goal in sorted(missed_goals(total, only_warn=True))]


def _message_of(goal: Goal) -> str:
    messages = _MESSAGES if goal.kind in _MESSAGES else driver_kind().goal_messages
    return messages.get(goal.kind, f"no example reached the goal {goal.kind} {{}}").format(goal.subject)


def why_inconclusive(total: Mapping[Goal, bool], assertion: str) -> str:
    """Return the first few reasons that the Inconclusive verdicts of an assertion gave, each with its next step.

    `assertion` is a kind of assertion, with or without its arguments in parentheses.
    """
    explanations = [goal for goal in total if goal.kind == GoalKind.REASON]
    reasons = [goal.reason for goal in explanations if assertion in (goal.subject, goal.subject.partition("(")[0])]
    return "; ".join(reasons[:_MAX_REASONS])


def why_file_is_vacuous(
    run: Run, effects: Iterable[str] | None, counters: Mapping[str, int], kinds: KindRegistry
) -> list[str]:
    """Return the reasons why the run of a scenario file has tested nothing, although all its verdicts are Pass.

    `effects` is as in the file's `Header`. Correct code may miss the other goals of a search in a single run,
    for example by refusing a request.
    """
    effective = effective_kinds(run, counters)
    if effects is not None:
        idle = [kind for kind in effects if kind not in effective]
    else:
        idle = [] if effective or ENDS.issuperset(injected_kinds(run.scenario)) else ["fault"]
    reasons = [_NO_EFFECT_IN_FILE.format(_join_with_or(idle))] if idle else []
    return reasons + [_message_of(goal) for goal in misspelt_events(run, counters, kinds)]


def describe_missed_counters(required: Iterable[str], counters: Mapping[str, int], injected: set[str]) -> list[str]:
    """Return a line that names the required counters that stayed zero; none if all were reached."""
    missed = missed_counters(required, counters)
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
