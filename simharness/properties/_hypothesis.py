"""The uses of Hypothesis' internal objects. A new version of Hypothesis may break this module.

`tests/private_names.toml` lists each private name with the reason, and `pyproject.toml` allows only tested versions.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from hashlib import shake_256
from inspect import getattr_static
from random import Random
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, TypeVar, cast

import hypothesis
from hypothesis import HealthCheck, Phase, Verbosity, given, settings
from hypothesis import strategies as st
from hypothesis._settings import local_settings
from hypothesis.control import BuildContext, current_build_context
from hypothesis.core import encode_failure
from hypothesis.database import choices_from_bytes, choices_to_bytes
from hypothesis.errors import StopTest, UnsatisfiedAssumption
from hypothesis.internal.conjecture.data import ConjectureData
from hypothesis.internal.conjecture.engine import ConjectureRunner
from hypothesis.internal.conjecture.providers import AVAILABLE_PROVIDERS, HypothesisProvider
from hypothesis.internal.conjecture.shrinker import sort_key
from hypothesis.reporting import with_reporter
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

from simharness.properties.session_options import ANY_SPEED
from simharness.shrink.origin import Choices

_T = TypeVar("_T")
_P = ParamSpec("_P")

BACKEND: Final = "simharness"
"""The name of `IndependentExamples` for `hypothesis.settings(backend=...)`."""

SEED: Final = "_hypothesis_internal_use_seed"
REPRODUCE_FAILURE: Final = "_hypothesis_internal_use_reproduce_failure"
EXAMPLES: Final = "hypothesis_explicit_examples"
SETTINGS: Final = "_hypothesis_internal_use_settings"
"""The attributes that `@seed`, `@reproduce_failure`, `@example` and `@settings` set on a function."""
DATABASE_KEY: Final = "_hypothesis_internal_add_digest"
"""The attribute that gives tests with the same source different keys in the database. Else one erases the failures of another."""

REJECTED: Final = (StopTest, UnsatisfiedAssumption)
"""The exceptions with which a strategy or `assume` abandons an example."""

_DECORATED: Final = "_hypothesis_internal_settings_applied"
"""The attribute that `@settings` sets on a machine, to refuse a second one."""
_PADDING: Final = (0,) * 256
"""Choices for a strategy that asks for more than before. Hypothesis replaces one that does not fit by the simplest."""
_BYTES: Final = 1 << 16
"""More than Hypothesis lets one example draw."""


class IndependentExamples(HypothesisProvider):
    """Draws values as Hypothesis does, but each example is independent of the others.

    With its own backend, Hypothesis begins with a tenth of the examples as short as possible, and adds up to five variants of many
    an example. This suits tests that take a millisecond. A run takes up to seconds, and such examples find little.
    """


AVAILABLE_PROVIDERS[BACKEND] = f"{__name__}.{IndependentExamples.__name__}"


class _WithoutConstants(HypothesisProvider):
    """Draws the same values in each process. Hypothesis would also draw the constants of the modules that are imported."""

    def _maybe_draw_constant(self, *_: object, **__: object) -> None:
        return None


def _no_test() -> None:
    """Stand for the test function, which a `BuildContext` requires, outside a search."""


class Draws:
    """Draws values from the choices of one example, and tells which choices they took."""

    def __init__(self, data: ConjectureData, *, can_aim: bool = False) -> None:
        self._data, self._can_aim = data, can_aim

    def __call__(self, strategy: st.SearchStrategy[_T]) -> _T:
        return self._data.draw(strategy)

    def pick(self, items: Sequence[_T]) -> _T:
        """Draw one of a few items, with the same choices as `sampled_from`, but without building a strategy."""
        return items[self._data.draw_integer(0, len(items) - 1) if len(items) > 1 else 0]

    @property
    def choices(self) -> Choices:
        """The choices so far."""
        return tuple(self._data.choices)

    def with_choices(self, strategy: st.SearchStrategy[_T]) -> tuple[_T, Choices]:
        """Draw a value; return it with the choices from which it was built."""
        first = len(self.choices)
        return self(strategy), self.choices[first:]

    def aim(self, choices: Choices) -> None:
        """Take these choices next, unless Hypothesis gives them. So a step that draws more now shifts no other."""
        if self._can_aim:
            self._data.prefix = (*self.choices, *choices, *_PADDING)
            self._data.max_choices = len(self._data.prefix)

    def follow(self, choices: Choices) -> None:
        """Begin the example with these choices, unless Hypothesis gives its own, as when it repeats an example."""
        if not self._data.prefix:
            self._data.prefix = choices

    def recorded(self) -> bytes | None:
        """Return what `record` has stored at this place, if Hypothesis repeats an example; else None."""
        given_next = (self._data.prefix or ())[len(self.choices) :][:1]
        return next((choice for choice in given_next if isinstance(choice, bytes)), None)

    def record(self, value: bytes) -> None:
        """Store a value among the choices. Then they repeat an example that has depended on earlier ones."""
        self._data.max_length += 2 * len(value)  # an example that has run must not be discarded as too large
        self._data.draw_bytes(forced=value)

    def serve(self, machine: RuleBasedStateMachine) -> None:
        """Make `st.runner()` and bundles draw from a machine."""
        self._data.hypothesis_runner = machine


def current_draws() -> Draws:
    """Return the draws of the example that Hypothesis is running."""
    return Draws(current_build_context().data)


def seeded_draws(seed: str | None) -> Draws:
    """Return draws that a text determines, and that are no choices of the running example. None gives the simplest values."""
    if seed is None:
        data = ConjectureData.for_choices((0,) * _BYTES)
    else:
        data = ConjectureData(random=Random(seed), provider=_WithoutConstants)  # noqa: S311  # seeded
    data.max_length = 2**62  # no limit: a long run may draw many faults
    return Draws(data)


def draw_ahead(draw: Callable[[Draws], _T], seed: str) -> tuple[_T | None, Choices]:
    """Draw an example before Hypothesis asks for it. Return it, and the choices for `Draws.follow`.

    It is None if a strategy rejects it or raises an error. The same happens again in the example that follows its choices.
    """
    data, value = ConjectureData(random=Random(seed)), None  # noqa: S311  # seeded
    with suppress(StopTest, Exception), with_reporter(lambda _: None), BuildContext(data, wrapped_test=_no_test):
        value = draw(Draws(data))
    return value, tuple(data.choices)


@contextmanager
def aimed_draws(notes: list[str] | None = None) -> Iterator[Draws]:
    """Give a block draws without a search; see `Draws.aim`. `notes` collects what it passes to `hypothesis.note`."""
    data = ConjectureData.for_choices(_PADDING)
    verbosity = Verbosity.quiet if notes is None else Verbosity.normal
    with (
        local_settings(settings(verbosity=verbosity, suppress_health_check=[HealthCheck.nested_given])),
        with_reporter(lambda note: None if notes is None else notes.append(str(note))),
        BuildContext(data, is_final=notes is not None, wrapped_test=_no_test),
    ):
        yield Draws(data, can_aim=True)


def encode_choices(choices: Choices) -> str:
    """Return choices as one word, in the format of Hypothesis' database."""
    return b64encode(choices_to_bytes(choices)).decode()


def decode_choices(word: str) -> Choices | None:
    """Return the choices of `encode_choices`; None if the word is damaged."""
    try:
        return choices_from_bytes(b64decode(word, validate=True))
    except ValueError:
        return None


def reproduce_failure_line() -> str:
    """Return the decorator that repeats the example which Hypothesis is running."""
    return f"@reproduce_failure({hypothesis.__version__!r}, {encode_failure(current_draws().choices)!r})"


def shrink_choices(first: Choices, test: Callable[[Draws, Callable[[], bool]], bool]) -> None:
    """Run Hypothesis' shrinker on choices. Its search is the same every time. An exception of `test` ends it.

    Args:
        first: The choices of a failing example.
        test: Draws an example and tells whether it fails. Its second argument tells whether the draws so far are simpler than
            those of the last failure. If they are not, the example need not run.
    """
    best: list[Any] = []

    def run(data: ConjectureData) -> None:
        def is_simpler() -> bool:
            return not best or sort_key(data.nodes) < best[0]

        with BuildContext(data, wrapped_test=_no_test), suppress(UnsatisfiedAssumption):
            if test(Draws(data), is_simpler):
                best[:] = [sort_key(data.nodes)]

    quiet = settings(database=None, backend="hypothesis", phases=[Phase.shrink], verbosity=Verbosity.quiet, **ANY_SPEED)
    with local_settings(quiet):
        runner = ConjectureRunner(run, settings=quiet, random=Random(0), ignore_limits=True)  # noqa: S311  # seeded
        start: Any = runner.cached_test_function((*first, *_PADDING))
        if best:
            # Many failures need no particular value. Hypothesis would find that out with one run for each choice.
            before, simplest = best[0], runner.cached_test_function(_PADDING)
            start = start if best[0] == before else simplest
            runner.new_shrinker(start, lambda data: sort_key(data.nodes) == best[0]).shrink()  # type: ignore[union-attr]  # valid


class Rules(NamedTuple):
    """The parts of a machine, as Hypothesis has collected them. Each has a `function` and `preconditions`."""

    rules: list[Any]
    initializers: list[Any]
    invariants: list[Any]


class _Chooser(st.SearchStrategy[Any]):
    """A function as a strategy. It is never empty and has no arguments, so Hypothesis need not validate it."""

    is_empty = False

    def validate(self) -> None:
        pass

    def __init__(self, choose: Callable[[Draws], Any]) -> None:
        super().__init__()
        self._choose = choose

    def do_draw(self, data: ConjectureData) -> Any:
        return self._choose(Draws(data))


def composite(function: Callable[Concatenate[st.DrawFn, _P], _T]) -> Callable[_P, st.SearchStrategy[_T]]:
    """Like `st.composite`, for a strategy that is built for one draw. Hypothesis takes longer to validate it than to draw."""

    @wraps(function)
    def build(*args: _P.args, **kwargs: _P.kwargs) -> st.SearchStrategy[_T]:
        return _Chooser(lambda draws: function(cast("st.DrawFn", draws), *args, **kwargs))

    return build


def choose_rules_with(machine: RuleBasedStateMachine, choose: Callable[[Draws], tuple[Any, dict[str, Any]]]) -> None:
    """Let a function choose each rule and its arguments, also those of `@initialize`.

    Hypothesis' own choice switches rules off by draws that depend on imported modules, and does not tell which choices a step took.
    """
    machine._initialize_rules_to_run = []  # noqa: SLF001  # private API
    machine._rules_strategy = _Chooser(choose)  # type: ignore[assignment]  # noqa: SLF001  # private API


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


def loaded_profile() -> tuple[str, settings]:
    """Return the name and the settings of the loaded profile. Inside a test, `settings()` has those of the test."""
    name = settings.get_current_profile_name()
    return name, settings.get_profile(name)


def report_if_verbose(line: str) -> None:
    """Print a line if the verbosity of the running test is `verbose` or higher."""
    if settings().verbosity >= Verbosity.verbose:
        hypothesis.note(line)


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


def draw_from(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[tuple[_T, Choices]]:
    """Yield what a strategy draws with some choices, and the choices that it used. Yield nothing if it rejects them."""
    try:
        with aimed_draws() as draws:
            draws.aim(choices)
            value = draws(strategy)
    except (StopTest, Exception):  # noqa: BLE001  # `assume` and filters raise, and so may the code of the strategy
        return
    yield value, draws.choices


def example_runner(machine: Any, chosen: settings, **options: Any) -> Callable[[st.DataObject], object]:
    """Return Hypothesis' loop of rules and invariants as a function. It runs one example inside another test.

    `machine` is a class or a function that builds one.
    """
    test: Any = get_state_machine_test(machine, settings=chosen, **options)
    return test.hypothesis.inner_test  # type: ignore[no-any-return]  # `given` adds it


def sampler(strategy: st.SearchStrategy[_T]) -> Callable[[str], list[_T]]:
    """Return a function that draws the one value that a text determines. Its list is empty if the strategy rejects that input.

    A search with a seed would not do: it draws the simplest value first.
    """
    values: list[_T] = []

    @settings(
        database=None,
        deadline=None,
        derandomize=False,
        suppress_health_check=list(HealthCheck),
        verbosity=Verbosity.quiet,
    )
    @given(st.data())
    def keep(_data: st.DataObject) -> None:
        values.append(current_draws()(strategy))  # `data.draw` would add a note with the value to each exception

    def sample(text: str) -> list[_T]:
        values.clear()
        keep.hypothesis.fuzz_one_input(shake_256(text.encode()).digest(_BYTES))  # type: ignore[attr-defined]  # `given` adds it
        return values.copy()

    return sample
