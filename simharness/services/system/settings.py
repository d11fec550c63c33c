"""Let the arguments of a service be Hypothesis strategies, and let a preset offer thresholds.

A *setting* is one strategy among the arguments, also inside a list or a dictionary, or in the result of a command
function. Its simplest value is its *default*. The `Service` itself has the defaults, and a `Recipe` builds it
again with other values. `services/drawn_settings.py` draws them.

The test peer imports this module too, so it imports Hypothesis only once it has met a strategy.
"""

import re
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from simharness.support.errors import ArgumentError

_Service = TypeVar("_Service")
Place = tuple[str | int, ...]
"""The names and indices that lead to a strategy."""
_MAX_DRAWS: Final = 100
_STRATEGY_AS_TEXT: Final = re.compile(r"(?<![\w.])(sampled_from\([\[(]|(integers|floats)\(min_value=)")


class Threshold(NamedTuple, Generic[_Service]):
    """A setting that a preset draws when it is the subject of a workload. No value changes the server's guarantees."""

    name: str
    values: Sequence[object]
    """The values besides the server's default, the mildest first. A repeated value is more likely."""
    apply: Callable[[_Service, object], _Service]
    conflicts: Collection[str] = ()
    """The flags and variables with which the user has made the choice."""
    is_always_set: bool = False
    """Whether only the shrinker leaves it at its default."""


class Recipe(NamedTuple, Generic[_Service]):
    """The call that has built a service. `arguments` has positional arguments under their index."""

    build: Callable[..., _Service]
    arguments: Mapping[str | int, Any]

    def with_values(self, values: Mapping[Place, object]) -> _Service:
        """Repeat the call. A strategy whose place is not in `values` gets its default."""
        arguments = filled(self.arguments, values)
        positional = [value for key, value in arguments.items() if isinstance(key, int)]
        return self.build(*positional, **{key: value for key, value in arguments.items() if isinstance(key, str)})


def is_strategy(value: object) -> bool:
    """Tell whether a value is a Hypothesis strategy."""
    module = sys.modules.get("hypothesis.strategies")
    return module is not None and isinstance(value, module.SearchStrategy)


def strategies_in(value: object, place: Place = ()) -> Iterator[tuple[Place, Any]]:
    """Yield each strategy in nested lists and dictionaries, with its place."""
    if is_strategy(value):
        yield place, value
    elif isinstance(value, Mapping) or type(value) in (list, tuple):
        for key, item in _items(value):
            yield from strategies_in(item, (*place, key))


def texts_of_strategies(value: object) -> Iterator[str]:
    """Yield each string in nested lists and dictionaries into which a strategy was formatted, as by an f-string."""
    if isinstance(value, str) and _STRATEGY_AS_TEXT.search(value):
        yield value
    elif isinstance(value, Mapping) or type(value) in (list, tuple):
        for _, item in _items(value):
            yield from texts_of_strategies(item)


def filled(value: Any, values: Mapping[Place, object], place: Place = ()) -> Any:
    """Replace each strategy with its entry of `values`, or with its default. If that is None, leave the item out."""
    if is_strategy(value):
        return values[place] if place in values else default_of(value)
    if not any(strategies_in(value)):
        return value
    items = {key: filled(item, values, (*place, key)) for key, item in _items(value)}
    kept = {key: item for key, item in items.items() if item is not None or not is_strategy(value[key])}
    return kept if isinstance(value, Mapping) else list(kept.values())


def _items(value: Any) -> list[tuple[str | int, Any]]:
    return list(value.items() if isinstance(value, Mapping) else enumerate(value))


def default_of(strategy: Any) -> Any:
    """Return the simplest value of a strategy."""
    return draw_setting(strategy, None)[0]


def draw_setting(strategy: Any, seed: str | None) -> tuple[Any, tuple[Any, ...]]:
    """Return a value of a strategy, and its choices. Without a seed, return the simplest value that it accepts at once.

    Raises:
        ArgumentError: If it rejects all attempts.
    """
    from simharness.search.draws._hypothesis import draw_seeded  # noqa: PLC0415  # see the module's docstring

    for attempt in range(_MAX_DRAWS):
        attempt_seed = seed if attempt == 0 else f"{seed} {attempt}"
        if (drawn := draw_seeded(lambda draws: draws.with_choices(strategy), attempt_seed)) is not None:
            return drawn
    raise ArgumentError("sim.service", f"the strategy {strategy!r} gave no value in {_MAX_DRAWS} attempts")
