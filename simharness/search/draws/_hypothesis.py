"""Wrap the internals of Hypothesis that the search needs. An upgrade may break this module.

Hypothesis builds every value from a sequence of primitive random *choices*, which it keeps in a
`ConjectureData`. The same choices give the same value, and simpler choices give a simpler value.
Its public API hides them, but we need to record, replay and shrink them. `Draws` is our handle on
one such sequence, which can come from:

- the running example (`current_draws`), which `ExampleDraws` begins;
- a seed (`seeded_draws`, `draw_seeded`); or
- choices that were recorded earlier (`replayed_draws`, `draw_from`, `shrink_choices`).

`tests/private_names.toml` gives the reason for each private name, and `compatibility.py` checks that it exists.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from hashlib import shake_256
from random import Random
from time import perf_counter
from typing import Any, Concatenate, Final, Literal, ParamSpec, TypeVar, cast

from hypothesis import HealthCheck, Phase, Verbosity, given, settings
from hypothesis import strategies as st
from hypothesis._settings import local_settings
from hypothesis.control import BuildContext, current_build_context
from hypothesis.database import choices_from_bytes, choices_to_bytes
from hypothesis.errors import StopTest, UnsatisfiedAssumption
from hypothesis.internal.conjecture.choice import choice_permitted
from hypothesis.internal.conjecture.data import ConjectureData
from hypothesis.internal.conjecture.engine import ConjectureRunner
from hypothesis.internal.conjecture.providers import GLOBAL_CONSTANTS, HypothesisProvider
from hypothesis.internal.conjecture.shrinker import sort_key
from hypothesis.internal.entropy import deterministic_PRNG
from hypothesis.reporting import with_reporter
from hypothesis.stateful import RuleBasedStateMachine
from hypothesis.statistics import note_statistics

from simharness.search.shrink.origin import Choices

_T = TypeVar("_T")
_P = ParamSpec("_P")

ANY_SPEED: Final[dict[str, Any]] = {
    "deadline": None,
    "suppress_health_check": (HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much),
}
"""Results must not depend on the speed of the machine. So there is no deadline, and no health check that measures time."""

SEED: Final = "_hypothesis_internal_use_seed"
REPRODUCE_FAILURE: Final = "_hypothesis_internal_use_reproduce_failure"
EXAMPLES: Final = "hypothesis_explicit_examples"
SETTINGS: Final = "_hypothesis_internal_use_settings"
"""The attributes that `@seed`, `@reproduce_failure`, `@example` and `@settings` set on a function."""

REJECTED: Final = (StopTest, UnsatisfiedAssumption)
"""The exceptions with which a strategy or `assume` abandons an example."""
_PADDING: Final = (0,) * 256
"""Spare choices, in case a strategy draws more than was recorded.

Hypothesis replaces a choice of the wrong type or range with the simplest valid one.
"""
_MAX_EXAMPLE_SIZE: Final = 1 << 16
"""More bytes or choices than Hypothesis lets one example use."""
SIMPLEST: Final = (0,) * _MAX_EXAMPLE_SIZE
"""The choices that give each strategy's simplest value."""


class _WithoutConstants(HypothesisProvider):
    """Never draws constants. Hypothesis collects them from imported modules, which vary between processes."""

    def _maybe_draw_constant(self, *_: object, **__: object) -> None:
        return None


class _WithBuiltInConstants(HypothesisProvider):
    """Draws only the constants that ship with Hypothesis, such as "NULL", which are the same everywhere."""

    def _maybe_draw_constant(self, choice_type: Any, constraints: Any, *, p: Any = 0.05) -> Any:
        rng = cast("Random", self._random)
        if rng.random() > p:
            return None
        values = [value for value in GLOBAL_CONSTANTS.set_for_type(choice_type) if choice_permitted(value, constraints)]
        return rng.choice(values) if values else None


def _no_test() -> None:
    """Stand for the test function, which a `BuildContext` requires."""


def _data_from(choices: Choices) -> ConjectureData:
    """Return data that begins with these choices, and is the same in each process after them too."""
    return ConjectureData(prefix=choices, random=Random(0), provider=_WithoutConstants)  # noqa: S311  # seeded


def _seeded_data(seed: str | None, provider: type[HypothesisProvider]) -> ConjectureData:
    return _data_from(SIMPLEST) if seed is None else ConjectureData(random=Random(seed), provider=provider)  # noqa: S311  # seeded


class Draws:
    """Draws values from the choices of one example, and tells which choices they took."""

    def __init__(self, data: ConjectureData, *, can_aim: bool = False) -> None:
        self._data = data
        self._can_aim = can_aim

    def __call__(self, strategy: st.SearchStrategy[_T]) -> _T:
        return self._data.draw(strategy)

    def pick(self, items: Sequence[_T]) -> _T:
        """Draw one of a few items, with the same choices as `sampled_from`, but without building a strategy."""
        return items[self._data.draw_integer(0, len(items) - 1) if len(items) > 1 else 0]

    def shuffled(self, items: Sequence[_T]) -> list[_T]:
        """Draw an order of a few items."""
        remaining = list(items)
        return [remaining.pop(self.pick(range(len(remaining)))) for _ in items]

    @property
    def choices(self) -> Choices:
        """The choices so far."""
        return tuple(self._data.choices)

    def with_choices(self, strategy: st.SearchStrategy[_T]) -> tuple[_T, Choices]:
        """Draw a value; return it with the choices from which it was built."""
        first = len(self.choices)
        return self(strategy), self.choices[first:]

    def aim(self, choices: Choices) -> None:
        """Make the next draws use these choices. This only has an effect inside `replayed_draws`.

        A replay calls this before each step, so that a step which now draws more than before does
        not use up the choices of the next step.
        """
        if self._can_aim:
            self._data.prefix = (*self.choices, *choices, *_PADDING)

    def serve(self, machine: RuleBasedStateMachine) -> None:
        """Make `st.runner()` and bundles draw from a machine."""
        self._data.hypothesis_runner = machine


class _StandaloneDraws(Draws):
    """Draws outside `@given`. Strategies such as `map` and `builds` need a context even there."""

    def __call__(self, strategy: st.SearchStrategy[_T]) -> _T:
        with BuildContext(self._data, wrapped_test=_no_test):
            return super().__call__(strategy)


class ExampleDraws(Draws):
    """The draws of one example of a search. They are random, or repeat some choices."""

    def __init__(self, source: Random | Choices) -> None:
        if isinstance(source, Random):
            super().__init__(ConjectureData(random=source, provider=_WithBuiltInConstants))
        else:
            super().__init__(_data_from(source))
        self._seconds = 0.0

    @contextmanager
    def running(self, test_settings: settings) -> Iterator[None]:
        """Run a block as `@given` runs an example, so that `assume`, `note` and `event` work, and `random` is seeded."""
        __tracebackhide__ = True
        began = perf_counter()
        try:
            with local_settings(test_settings), deterministic_PRNG(), BuildContext(self._data, wrapped_test=_no_test):
                yield
        finally:
            self._seconds = perf_counter() - began

    @property
    def has_target(self) -> bool:
        """Whether the example has called `hypothesis.target`."""
        return bool(self._data.target_observations)

    def statistics(self, status: Literal["valid", "invalid", "interesting"], events: Iterable[str]) -> dict[str, Any]:
        """Return the example's entry for `show_statistics`. `events` are added to those of `hypothesis.event`."""
        own_events = [name if value == "" else f"{name}: {value}" for name, value in self._data.events.items()]
        times = {"runtime": self._seconds, "drawtime": sum(self._data.draw_times.values())}
        return {"status": status, "events": sorted({*own_events, *events}), **times}


def show_statistics(examples: Sequence[dict[str, Any]], failures: int, stopped_because: str) -> None:
    """Give `--hypothesis-show-statistics` the examples of a search, and the number of its distinct failures."""
    seconds = sum(example["runtime"] for example in examples)
    phase = {"duration-seconds": seconds, "test-cases": examples, "distinct-failures": failures}
    note_statistics(cast("Any", {"generate-phase": phase, "stopped-because": stopped_because}))


def current_draws() -> Draws:
    """Return the draws of the running example."""
    return Draws(current_build_context().data)


def seeded_draws(seed: str | None) -> Draws:
    """Return draws that depend only on `seed`, not on the running example. None gives the simplest values."""
    data = _seeded_data(seed, _WithoutConstants)
    data.max_length = 2**62  # no limit: a long run may draw many faults
    return _StandaloneDraws(data)


def draw_seeded(draw: Callable[[Draws], _T], seed: str | None) -> _T | None:
    """Draw from a user's strategies outside `@given`. Return None if they reject the draw.

    A seed gives the same values in each process, and None gives the simplest ones.
    """
    data = _seeded_data(seed, _WithBuiltInConstants)
    with suppress(*REJECTED), with_reporter(lambda _: None), BuildContext(data, wrapped_test=_no_test):
        return draw(Draws(data))
    return None


@contextmanager
def replayed_draws(notes: list[str] | None = None) -> Iterator[Draws]:
    """Yield draws that replay the choices given to `Draws.aim`. `notes` collects calls of `hypothesis.note`."""
    data = _data_from(_PADDING)
    verbosity = Verbosity.quiet if notes is None else Verbosity.normal
    replay_settings = settings(verbosity=verbosity, suppress_health_check=[HealthCheck.nested_given])

    def report(note: object) -> None:
        if notes is not None:
            notes.append(str(note))

    with (
        local_settings(replay_settings),
        with_reporter(report),
        # Hypothesis only reports the notes of an example that it considers final.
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


def shrink_choices(first: Choices, test: Callable[[Draws, Callable[[], bool]], bool]) -> None:
    """Run Hypothesis' shrinker on choices. Its search is the same every time. An exception of `test` ends it.

    Args:
        first: The choices of a failing example.
        test: Draws an example and tells whether it fails. Its second argument tells whether the draws so far are simpler than
            those of the last failure. If they are not, the example need not run.
    """
    # The sort key of the latest failing example. A lower key means simpler choices.
    best_key: Any = None

    def run(data: ConjectureData) -> None:
        nonlocal best_key

        def is_simpler() -> bool:
            return best_key is None or sort_key(data.nodes) < best_key

        with BuildContext(data, wrapped_test=_no_test), suppress(UnsatisfiedAssumption):
            if test(Draws(data), is_simpler):
                best_key = sort_key(data.nodes)

    quiet = settings(database=None, backend="hypothesis", phases=[Phase.shrink], verbosity=Verbosity.quiet, **ANY_SPEED)
    with local_settings(quiet):
        runner = ConjectureRunner(run, settings=quiet, random=Random(0), ignore_limits=True)  # noqa: S311  # seeded
        start: Any = runner.cached_test_function((*first, *_PADDING))
        if best_key is None:
            return  # the failure did not recur
        # Many failures need no particular value, so try the simplest choices all at once.
        # Hypothesis would need one run per choice to find that out.
        original_key = best_key
        simplest = runner.cached_test_function(_PADDING)
        if best_key != original_key:
            start = simplest
        runner.new_shrinker(start, lambda data: sort_key(data.nodes) == best_key).shrink()  # type: ignore[union-attr]  # valid


class Chooser(st.SearchStrategy[Any]):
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
    """Like `st.composite`, but without validation, which costs more than drawing from a single-use strategy."""

    @wraps(function)
    def build(*args: _P.args, **kwargs: _P.kwargs) -> st.SearchStrategy[_T]:
        return Chooser(lambda draws: function(cast("st.DrawFn", draws), *args, **kwargs))

    return build


def loaded_profile() -> tuple[str, settings]:
    """Return the name and the settings of the loaded profile. Inside a test, `settings()` has those of the test."""
    name = settings.get_current_profile_name()
    return name, settings.get_profile(name)


def draw_from(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[tuple[_T, Choices]]:
    """Yield what a strategy draws with some choices, and the choices that it used. Yield nothing if it rejects them."""
    try:
        with replayed_draws() as draws:
            draws.aim(choices)
            value = draws(strategy)
    except (StopTest, Exception):  # noqa: BLE001  # `assume` and filters raise, and so may the code of the strategy
        return
    yield value, draws.choices


def sampler(strategy: st.SearchStrategy[_T]) -> Callable[[str], list[_T]]:
    """Return a function that maps a seed string to `[value]`, or to `[]` if the strategy rejects the draw.

    It uses Hypothesis' fuzzing interface, because a seeded search always starts with the simplest
    value, whatever the seed.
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
        keep.hypothesis.fuzz_one_input(shake_256(text.encode()).digest(_MAX_EXAMPLE_SIZE))  # type: ignore[attr-defined]  # `given` adds it
        return values.copy()

    return sample
