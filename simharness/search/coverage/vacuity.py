"""Finds a vacuous Pass: a property that held only because an assertion or its faults tested nothing (ruling V21).

Each example reports its goals, such as that an event occurs, and whether it has reached them. A property must reach each goal in
one example at least. pytest and `sweep` both ask `missed_goals`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from difflib import get_close_matches
from dis import opmap
from inspect import getattr_static, unwrap
from sys import stdlib_module_names
from types import CodeType, FunctionType
from typing import Final

from simharness.search.coverage.counters import blocks_of, noticeable_mutations
from simharness.search.coverage.goals import CLAIM, EFFECT, INJECTED, WORK, Goal, GoalKind, Goals
from simharness.search.declared_assertions import Declared
from simharness.search.faults.allowed import ENDS, Faults
from simharness.search.faults.kinds import FAULTS, suited_to
from simharness.search.faults.state import FaultState
from simharness.simulator.checks.counts import EventCount, EventRate
from simharness.simulator.checks.histories.operations import INVOKE, read_operations
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.checks.typo_hint import recordable
from simharness.simulator.engine.records import ENGINE_EVENTS, OPERATION, EventRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.process_formats.service_test import EVENTS_READ
from simharness.simulator.run import Run
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import PeerKill, PeerSlow, ProcessExit, ProcessSignal, kind_of, mutation_of
from simharness.simulator.scenario.scenario import Scenario

_INSIDE_A_PROCESS: Final = (PeerKill, PeerSlow, ProcessExit, ProcessSignal)
"""No record may show what these faults do to a process, such as lost memory. So they count as soon as they are applied."""
_HISTORY_CHECKS: Final = ("linearizable", "sequentially_consistent")
_RAISE: Final = opmap["RAISE_VARARGS"]
_ASSERTING_NAME: Final = re.compile(r"assert[_A-Z]")
"""Such as `assert_called` or `assertEqual`, but not `assertions`."""
_MORE_TIME: Final = "More time may help (`quiet_ms`, `max_duration_ms`), or shorter and fewer faults"
_MESSAGES: Final = {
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
    GoalKind.SETUP: "{} has fixtures or set-up functions, which a sweep does not run, so pytest's verdict may differ",
    GoalKind.EXAMPLE: "{} has an `@example`, which a sweep does not run, so pytest's verdict may differ",
    GoalKind.ASSERTION: "every verdict of {} is Inconclusive: the run ended before it was decided. " + _MORE_TIME,
    GoalKind.CHECK: "every verdict of {} is Inconclusive: the check found no case to judge. " + _MORE_TIME,
    GoalKind.TEMPLATE: "{} gave no assertion in any example. It needs peers of its kind, a quiet phase (`quiet_ms`) or its fault",
    GoalKind.EVENT: "no {} occurred in any example, so its upper bound tested nothing. Use `max = 0` if it must never occur",
    GoalKind.READ: "the test reads the events {}, which occur in no example. Use `world.never` if they must never occur",
    GoalKind.NAME: "no host records {}. Correct the name, or add it to the `event_kinds` of the host kind",
    GoalKind.PEER: "faults are limited to {}, which no example has. Correct `peers` of the faults",
    GoalKind.FAULT: (
        "the fault {} cannot apply to any example: no peer accepts it, or it needs more peers, links or relays. "
        "Remove it"
    ),
    GoalKind.EFFECT: "no fault had an effect in any example. Choose faults that hit what the hosts do, or run more examples",
    GoalKind.INJECTED: "no fault was injected in any example. Put more of the work inside `world.faults`, or run more examples",
    GoalKind.STATE: (
        "no HTTP request inside `world.check_consistency` succeeded and changed the state. Check their answers and `ignore`. "
        "State outside of `sim.postgres`, `sim.mariadb` and SQLite needs `observe=`"
    ),
    GoalKind.OVERLAP: (
        "{} answered no other request during a write, so no race was possible. Give it threads, workers or replicas, "
        "as in `gunicorn --threads 2`. If it is deployed like this, pass `races=False`"
    ),
    GoalKind.TRIAL: (
        "`world.check_consistency` ran no trial: the first example only records the requests. "
        "Run more examples, and allow `races` or `faults`"
    ),
    GoalKind.WORK: (
        "no `world.faults` block had work in any example: the services that it may hit had no request, "
        "and changed no file. So no fault tested anything. Move the work into the block"
    ),
}
_ZERO_COUNTERS: Final = {
    "precondition": "every verdict of {} is Inconclusive",
    "drop": "no message was dropped for the reason {}",
    "event": "no host recorded {}",
}
_FEW_EXAMPLES: Final = 10
"""Many examples have no fault, or one that hits nothing. So fewer examples than these say nothing about a test's faults."""
_NO_EXAMPLE: Final = "no example was judged. `phases` of Hypothesis' loaded profile must have `Phase.generate`"
_NO_TIME: Final = (
    "the search was too short: no example finished without being rejected by `assume`. "
    "Nothing failed, but that is not a Pass. Raise --sim-seconds"
)
_TOO_SHORT: Final = (
    "the search was too short for any fault to have an effect: {}. Nothing failed, but that is not a Pass. "
    "Raise the number of examples or the time (--sim-examples, --sim-seconds)"
)


def add_goals(total: Goals, goals: Mapping[Goal, bool]) -> None:
    """Add the goals of one example to those of its property."""
    for goal, is_reached in goals.items():
        total[goal] = is_reached or total.get(goal, False)


def missed_goals(total: Mapping[Goal, bool], examples: int = _FEW_EXAMPLES) -> list[str]:
    """Return a sentence with a remedy for each goal that no example has reached. Few `examples` explain missing faults."""
    if not total.get(WORK, True):  # that is the cause, and more faults would not help
        total = {**total, EFFECT: True, INJECTED: True}
    if examples < _FEW_EXAMPLES and not (total.get(EFFECT, True) and total.get(INJECTED, True)):
        count = "1 example" if examples == 1 else f"{examples} examples"
        return [_TOO_SHORT.format(count), *missed_goals({**total, EFFECT: True, INJECTED: True})]
    occurred = [goal.subject for goal, is_reached in total.items() if is_reached and goal.kind is GoalKind.READ]
    return [
        _MESSAGES[kind].format(subject) + (_suggestion(subject, occurred) if kind is GoalKind.READ else "")
        for (kind, subject), is_reached in total.items()
        if not is_reached
    ]


def why_vacuous(total: Mapping[Goal, bool], examples: int, *, is_timed: bool = False) -> list[str]:
    """Return why a search without a failure is no Pass: it has missed goals, or has judged no example at all."""
    return missed_goals(total, examples) if total else [_NO_TIME if is_timed else _NO_EXAMPLE]


def missed_counters(required: Iterable[str], counters: Mapping[str, int], injected: set[str]) -> list[str]:
    """Return a line that names the required counters that stayed zero; none if all were reached."""
    missed = [name.partition(":") for name in required if not counters.get(name)]
    faults = [name for name, colon, _ in missed if not colon]
    parts = []
    for was_tried, message in ((True, "no {} had an effect"), (False, "the search never tried {}")):
        if kinds := [kind for kind in faults if (kind in injected) == was_tried]:
            parts.append(message.format(", ".join((*kinds[:-2], " or ".join(kinds[-2:])))))
    parts += [_ZERO_COUNTERS.get(prefix, f"no {prefix} {{}}").format(rest) for prefix, colon, rest in missed if colon]
    return [", ".join(parts)] if parts else []


def _suggestion(kind: str, occurred: Iterable[str]) -> str:
    by_lower_case = {name.lower(): name for name in sorted(occurred)}
    close = [by_lower_case[name] for name in get_close_matches(kind.lower(), by_lower_case)]
    return f". Did you mean {' or '.join(close)}?" if close else ""


def can_fail(function: Callable[..., object], owner: type) -> bool:
    """Tell whether a method has an `assert` or a `raise`, or calls something like `assert_equal` or `pytest.fail`.

    The user's functions that it names count too: those of its module, the methods of their classes, and those of `owner`.
    """
    seen: dict[CodeType, None] = {}

    def in_code(code: CodeType, names: Mapping[str, object]) -> bool:
        if code in seen:
            return False
        seen[code] = None
        return (
            _RAISE in code.co_code[::2]
            or _calls_a_check(code, names)
            or any(in_code(inner, names) for inner in code.co_consts if isinstance(inner, CodeType))
            or any(
                in_code(unwrap(value).__code__, unwrap(value).__globals__)
                for name in code.co_names
                for value in (getattr_static(owner, name, None), names.get(name), *_methods(names, name))
                if isinstance(value, FunctionType) and _is_users(value)
            )
        )

    return in_code(function.__code__, function.__globals__)


def _calls_a_check(code: CodeType, names: Mapping[str, object]) -> bool:
    """Tell whether code names something like `assert_equal`, or pytest's `fail` or `raises`. A user's `fail` may crash a node."""
    if any(map(_ASSERTING_NAME.match, code.co_names)):
        return True
    return any(
        "pytest" in code.co_names or getattr(names.get(name), "__module__", "").startswith("_pytest.")
        for name in code.co_names
        if name in ("fail", "raises")
    )


def _methods(names: Mapping[str, object], name: str) -> list[object]:
    return [getattr_static(value, name, None) for value in names.values() if isinstance(value, type)]


def _is_users(function: FunctionType) -> bool:
    return function.__module__.partition(".")[0] not in ("simharness", "hypothesis", *stdlib_module_names)


def goals_of_templates(declared: Iterable[Declared], facts: Facts) -> Goals:
    """Return whether each template gives an assertion for a run."""
    goals: Goals = {}
    for index, item in enumerate(declared):
        if isinstance(item, AssertionTemplate):
            name = item.bind.__qualname__.partition(".<locals>")[0]
            goals[Goal(GoalKind.TEMPLATE, f"{name} (assertions[{index}])")] = any(True for _ in item(facts))
    return goals


def goals_of_faults(faults: Faults, start: FaultState) -> Goals:
    """Return whether each kind of fault can apply to a scenario, and whether the peers that they name exist."""
    kinds = [kind for kind in suited_to(faults, start).kinds if kind not in ENDS]
    goals = {Goal(GoalKind.FAULT, kind): FAULTS[kind].applies_to(start) for kind in kinds}
    names = [name for peer in start.scenario.peers for name in (peer.id, peer.kind)]
    goals |= {Goal(GoalKind.PEER, name): name in names for name in faults.peers}
    return goals | ({EFFECT: False} if faults.kinds else {})


def goals_of_run(run: Run, counters: Mapping[str, int], declared: Mapping[Goal, bool], kinds: KindRegistry) -> Goals:
    """Return the goals of an example: those that its property has `declared`, and those of its assertions."""
    goals = {**declared, CLAIM: bool(run.verdicts) or declared.get(CLAIM, False)}
    if EFFECT in goals:
        goals[EFFECT] = _has_effect(run, counters)
    if INJECTED in goals:
        goals[WORK] = any(block.has_work for block in blocks_of(run.records))
    for assertion, verdict in zip(run.scenario.assertions, run.verdicts, strict=True):
        add_goals(goals, {_decided(assertion, run.scenario): verdict.outcome != "Inconclusive"})
        if isinstance(assertion, EventCount | EventRate):
            add_goals(goals, dict(_goals_of_bound(assertion, run, counters, kinds)))
        elif kind_of(assertion) in _HISTORY_CHECKS:
            add_goals(goals, _goals_of_history(run))
    return goals


def _has_effect(run: Run, counters: Mapping[str, int]) -> bool:
    """Tell whether a fault of the scenario had an effect. One that a service test injects by hand says nothing about those."""
    planned = {type(mutation_of(fault)) for fault in run.scenario.mutations + run.scenario.triggered}
    applied = {type(record.mutation) for record in noticeable_mutations(run.records, run.scenario)}
    is_counted = any(counters.get(kind) for kind in FAULTS if kind not in ENDS)
    return is_counted or any(kind in planned and kind in applied for kind in _INSIDE_A_PROCESS)


def goals_of_reads(run: Run) -> Goals:
    """Return whether each kind of events occurs that a test reads. An assertion on an empty list holds for any code.

    Kinds that this example does not read count too. Another one may read them, and they are the suggestions for a misspelt name.
    """
    events = [record.event for record in run.records if isinstance(record, EventRecord)]
    read = {Goal(GoalKind.READ, event["of"]): False for event in events if event["kind"] == EVENTS_READ}
    kinds = dict.fromkeys(event["kind"] for event in events)
    # `world.events` does not return the events of the engine.
    return read | {Goal(GoalKind.READ, kind): True for kind in kinds if kind not in ENGINE_EVENTS}


def _goals_of_history(run: Run) -> Goals:
    """Return whether each call that a client has tried was answered. A store that refuses all writes is linearizable too."""
    events = run.trace.of_kind(OPERATION)
    operations = read_operations((event.host, event.event) for event in events)
    tried = {
        Goal(GoalKind.OPERATION, str(event.event["call"])): False for event in events if event.event["type"] == INVOKE
    }
    return tried | {
        Goal(GoalKind.OPERATION, str(operation.call)): True for operation in operations if operation.end is not None
    }


def _decided(assertion: Assertion, scenario: Scenario) -> Goal:
    """Return the goal that an assertion is decided."""
    kind = GoalKind.CHECK if isinstance(assertion, NamedCheck) else GoalKind.ASSERTION
    parameters = assertion.identifying_parameters(scenario.host_ids)
    arguments = ", ".join(f"{name}={value}" for name, value in parameters.items())
    return Goal(kind, kind_of(assertion) + (f"({arguments})" if arguments else ""))


def _goals_of_bound(
    assertion: EventCount | EventRate, run: Run, counters: Mapping[str, int], kinds: KindRegistry
) -> Iterator[tuple[Goal, bool]]:
    """Yield the goal of an upper bound: its event occurs, or with a bound of zero, it could occur."""
    kind, peer = assertion.event_kind, getattr(assertion, "peer", None)
    maximum = assertion.max if isinstance(assertion, EventCount) else assertion.max_per_window
    occurred = bool(counters.get(f"event:{kind}")) or kind == "Mutation"  # the counters leave out faults
    if not maximum:
        yield Goal(GoalKind.NAME, kind), occurred or _may_record(run.scenario, kinds, kind)
    elif peer is None:
        yield Goal(GoalKind.EVENT, kind), occurred
    else:
        own = (record for record in run.records if isinstance(record, EventRecord) and record.host_id == peer)
        yield Goal(GoalKind.EVENT, f"{kind} of {peer}"), any(record.event["kind"] == kind for record in own)


def _may_record(scenario: Scenario, kinds: KindRegistry, event_kind: str) -> bool:
    known, is_complete = recordable(kinds.get(tag) for tag in dict.fromkeys(peer.kind for peer in scenario.peers))
    return event_kind in known or not is_complete
