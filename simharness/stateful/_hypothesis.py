"""Wrap the private parts of `hypothesis.stateful`. An upgrade may break this module.

The harness needs more control than Hypothesis' public API gives: it chooses rules itself, and
replays saved steps outside Hypothesis' loop.
`search/draws/_hypothesis.py` wraps the internals that are not about state machines.

Hypothesis stores a bundle as a list of `VarReference`s, which are keys into the machine's
`names_to_values`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.control import current_build_context
from hypothesis.stateful import RuleBasedStateMachine, VarReference, get_state_machine_test, multiple
from hypothesis.vendor.pretty import RepresentationPrinter

from simharness.search.draws._hypothesis import Chooser, Draws, current_draws

_SETTINGS_APPLIED: Final = "_hypothesis_internal_settings_applied"
"""The attribute that `@settings` sets on a machine, to refuse a second one."""


class Rules(NamedTuple):
    """The parts of a machine, as Hypothesis has collected them. Each has a `function` and `preconditions`."""

    rules: list[Any]
    initializers: list[Any]
    invariants: list[Any]


def choose_rules_with(machine: RuleBasedStateMachine, choose: Callable[[Draws], tuple[Any, dict[str, Any]]]) -> None:
    """Make `choose` select each rule and its arguments, including the `@initialize` rules.

    Hypothesis' own selection disables rules by draws that depend on the imported modules, and does
    not reveal which random choices belong to which step.
    """
    machine._initialize_rules_to_run = []  # noqa: SLF001  # private API
    machine._rules_strategy = Chooser(choose)  # type: ignore[assignment]  # noqa: SLF001  # private API


def rules_of(machine: type[RuleBasedStateMachine]) -> Rules:
    """Return copies of the lists of a class's rules, each sorted by name. The class must not change afterwards."""
    state = machine.setup_state()
    return Rules(state.rules.copy(), state.initializers.copy(), state.invariants.copy())


def is_possible(machine: RuleBasedStateMachine, rule: Any) -> bool:
    """Tell whether the bundles of a rule or invariant have values, and its preconditions hold."""
    has_values = all(machine.bundle(bundle.name) for bundle in getattr(rule, "bundles", ()))
    return has_values and all(condition(machine) for condition in rule.preconditions)


def strategies_of(rule: Any) -> Mapping[str, st.SearchStrategy[Any]]:
    """Return a rule's strategies by argument name. Bundles draw references; see `resolve_reference`."""
    return rule.arguments_strategies  # type: ignore[no-any-return]  # a `Rule`


def resolve_reference(machine: RuleBasedStateMachine, drawn: object) -> tuple[str | None, Any]:
    """Return the name and value of a bundle reference, or `(None, drawn)` for any other value."""
    if isinstance(drawn, VarReference):
        return drawn.name, machine.names_to_values[drawn.name]
    return None, drawn


def multiple_values(result: object) -> Sequence[Any] | None:
    """Return the values of `multiple(...)`; None for any other result of a rule."""
    return list(result) if isinstance(result, type(multiple())) else None


def add_to_bundle(machine: RuleBasedStateMachine, bundle: str, name: str, value: object) -> None:
    """Add a value to a bundle, as Hypothesis' loop does with the result of a rule."""
    machine.names_to_values[name] = value
    machine.bundle(bundle).append(VarReference(name))


@contextmanager
def bundle_narrowed(machine: RuleBasedStateMachine, bundle: str, name: str) -> Iterator[bool]:
    """Temporarily hide all of a bundle's values except `name`, and yield whether that value exists.

    If the block consumes the value, it is not restored.
    """
    references = machine.bundle(bundle)
    before = references.copy()
    references[:] = [item for item in before if item.name == name]
    try:
        yield bool(references)
    finally:
        references[:] = [item for item in before if item.name != name or item in references]


@contextmanager
def bundles_read(machine: Any) -> Iterator[dict[str, list[Any]]]:
    """Collect the values of each bundle that the strategies in a block read, however deeply they are nested."""
    values_by_bundle: dict[str, list[Any]] = {}
    original_bundle = machine.bundle

    def bundle(name: str) -> Any:
        if name not in values_by_bundle:
            values_by_bundle[name] = [machine.names_to_values[item.name] for item in original_bundle(name)]
        return original_bundle(name)

    machine.bundle = bundle
    try:
        yield values_by_bundle
    finally:
        del machine.bundle


def drawn_source(value: object) -> str:
    """Return a drawn value as Hypothesis prints it. An object without a `repr` appears as the call that has built it."""
    printer = RepresentationPrinter(context=current_build_context())
    printer.max_width = 1 << 30  # never wrap lines
    printer.pretty(value)
    return printer.getvalue()


def allow_settings(machine: type[RuleBasedStateMachine]) -> None:
    """Let a property have `@settings` although its base has them. Before 6.179, Hypothesis refuses that."""
    for base in machine.__mro__[1:]:
        if hasattr(base, "_is_property") and _SETTINGS_APPLIED in base.__dict__:
            delattr(base, _SETTINGS_APPLIED)


def mark_as_hypothesis_test(function: Any) -> None:
    """Make Hypothesis' pytest plugin give a test the marker `hypothesis`, and show its statistics."""
    function.is_hypothesis_test = True


def rule_loop(test_settings: settings) -> Callable[[RuleBasedStateMachine], None]:
    """Return Hypothesis' loop of rules and invariants, as a function that runs a machine in the current example."""
    served_machine: Any = lambda: current_draws()(st.runner())  # noqa: E731  # Hypothesis wants a class, and only calls it
    test: Any = get_state_machine_test(served_machine, settings=test_settings)

    def run_rules(machine: RuleBasedStateMachine) -> None:
        __tracebackhide__ = True
        draws = current_draws()
        draws.serve(machine)
        test.hypothesis.inner_test(draws(st.data()))

    return run_rules
