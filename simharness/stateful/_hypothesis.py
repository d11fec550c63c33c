"""The uses of the internals of Hypothesis' state machines. `search/draws/_hypothesis.py` has all other private names."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import wraps
from inspect import getattr_static
from typing import Any, Final, NamedTuple

import hypothesis
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.control import current_build_context
from hypothesis.stateful import (
    INITIALIZE_RULE_MARKER,
    INVARIANT_MARKER,
    RULE_MARKER,
    MultipleResults,
    RuleBasedStateMachine,
    VarReference,
    get_state_machine_test,
)
from hypothesis.vendor.pretty import RepresentationPrinter

from simharness.search.draws._hypothesis import (
    Chooser,
    Draws,
)

_DECORATED: Final = "_hypothesis_internal_settings_applied"
"""The attribute that `@settings` sets on a machine, to refuse a second one."""


class Rules(NamedTuple):
    """The parts of a machine, as Hypothesis has collected them. Each has a `function` and `preconditions`."""

    rules: list[Any]
    initializers: list[Any]
    invariants: list[Any]


def choose_rules_with(machine: RuleBasedStateMachine, choose: Callable[[Draws], tuple[Any, dict[str, Any]]]) -> None:
    """Let a function choose each rule and its arguments, also those of `@initialize`.

    Hypothesis' own choice switches rules off by draws that depend on imported modules, and does not tell which choices a step took.
    """
    machine._initialize_rules_to_run = []  # noqa: SLF001  # private API
    machine._rules_strategy = Chooser(choose)  # type: ignore[assignment]  # noqa: SLF001  # private API


def rules_of(machine: type[RuleBasedStateMachine]) -> Rules:
    """Return the parts of a machine, by name. This does not fill Hypothesis' cache, so the class may still change."""
    members = [getattr_static(machine, name) for name in dir(machine)]
    markers = RULE_MARKER, INITIALIZE_RULE_MARKER, INVARIANT_MARKER
    return Rules(*([getattr(member, marker) for member in members if hasattr(member, marker)] for marker in markers))


def is_possible(machine: RuleBasedStateMachine, rule: Any) -> bool:
    """Tell whether the bundles of a rule or invariant have values, and its preconditions hold."""
    has_values = all(machine.bundle(bundle.name) for bundle in getattr(rule, "bundles", ()))
    return has_values and all(condition(machine) for condition in rule.preconditions)


def strategies_of(rule: Any) -> Mapping[str, st.SearchStrategy[Any]]:
    """Return the strategy of each argument of a rule. That of a bundle draws a reference; see `resolve_reference`."""
    return rule.arguments_strategies  # type: ignore[no-any-return]  # a `Rule`


def resolve_reference(machine: RuleBasedStateMachine, drawn: object) -> tuple[str, Any]:
    """Return the name and the value of a reference into a bundle. Anything else has the name ""."""
    return (drawn.name, machine.names_to_values[drawn.name]) if isinstance(drawn, VarReference) else ("", drawn)


def multiple_values(result: object) -> Sequence[Any] | None:
    """Return the values of `multiple(...)`; None for any other result of a rule."""
    return list(result) if isinstance(result, MultipleResults) else None


def add_to_bundle(machine: RuleBasedStateMachine, bundle: str, name: str, value: object) -> None:
    """Add a value to a bundle, as Hypothesis' loop does with the result of a rule."""
    machine.names_to_values[name] = value
    machine.bundle(bundle).append(VarReference(name))


@contextmanager
def bundle_narrowed(machine: RuleBasedStateMachine, bundle: str, name: str) -> Iterator[bool]:
    """Let a bundle have only the value of this name in a block, and tell whether it has it. A consumed value stays away."""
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
    read: dict[str, list[Any]] = {}
    get = machine.bundle

    def bundle(name: str) -> Any:
        if name not in read:
            read[name] = [machine.names_to_values[item.name] for item in get(name)]
        return get(name)

    machine.bundle = bundle
    try:
        yield read
    finally:
        del machine.bundle


def drawn_source(value: object) -> str:
    """Return a drawn value as Hypothesis prints it. An object without a `repr` appears as the call that has built it."""
    printer = RepresentationPrinter(context=current_build_context())
    printer.max_width = 1 << 30
    printer.pretty(value)
    return printer.getvalue()


def plain_test_case(machine: type[RuleBasedStateMachine]) -> Any:
    """Return the `TestCase` that Hypothesis makes for a machine, also if a base class has replaced that attribute."""
    # Before 6.179, Hypothesis counts `@settings` on a base class as a first one on this class.
    for base in reversed(machine.__mro__[1:]):
        if hasattr(base, _DECORATED):
            delattr(base, _DECORATED)
    return getattr_static(RuleBasedStateMachine, "TestCase").__get__(None, machine)


def has_target() -> bool:
    """Tell whether the running example has called `hypothesis.target`."""
    return bool(current_build_context().data.target_observations)


class _OwnMachine(BaseException):
    """A factory has built a machine of ours. Hypothesis passes a `BaseException` on at once."""


def take_over_searches(base: type[RuleBasedStateMachine], search: Callable[..., None]) -> None:
    """Make `run_state_machine_as_test` call `search(machine, factory, settings, **options)` for subclasses of `base`.

    Hypothesis has no hook before a search. With `settings=` or a factory it would use a deadline and a seed that no report names.
    Other machines run as before. `machine` is the class, or the first instance if the factory is no class.
    """

    def test_of(factory: Any, *, settings: settings | None = None, **options: Any) -> Callable[..., None]:
        if isinstance(factory, type):
            if issubclass(factory, base):
                return lambda *_: search(factory, factory, settings, **options)
            return get_state_machine_test(factory, settings=settings, **options)  # type: ignore[arg-type]  # Hypothesis checks it

        @wraps(factory)
        def build() -> Any:
            machine = factory()
            if isinstance(machine, base):
                raise _OwnMachine(machine)
            return machine

        plain = get_state_machine_test(build, settings=settings, **options)  # type: ignore[arg-type]  # any factory will do

        @wraps(plain)
        def test() -> None:
            __tracebackhide__ = True
            try:
                return plain()
            except _OwnMachine as own:
                (machine,) = own.args
            return search(machine, factory, settings, **options)

        return test

    hypothesis.stateful.get_state_machine_test = test_of  # type: ignore[assignment]  # the same arguments


def example_runner(machine: Any, chosen: settings, **options: Any) -> Callable[[st.DataObject], object]:
    """Return Hypothesis' loop of rules and invariants as a function. It runs one example inside another test.

    `machine` is a class or a function that builds one.
    """
    test: Any = get_state_machine_test(machine, settings=chosen, **options)
    return test.hypothesis.inner_test  # type: ignore[no-any-return]  # `given` adds it
