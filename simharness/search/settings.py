"""Combine the settings of a test, the command line and Hypothesis' profile into those of a search.

`changed_settings` extracts what a test declares with `@settings`, for its `OwnSettings`.
`choose_settings` merges those with the other sources before each search.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from inspect import signature
from random import Random
from typing import Any, Final

from hypothesis import Phase, settings
from hypothesis.errors import InvalidArgument
from msgspec.structs import asdict, replace

from simharness.search.draws import _hypothesis
from simharness.search.options import DEFAULT_MAX_EXAMPLES, PROFILE_PREFIX, Options

DEFAULT_MAX_STEPS: Final = 40
"""The `max_steps` of a property that sets none."""
_DEFAULTS: Final = {"max_examples": DEFAULT_MAX_EXAMPLES, "stateful_step_count": DEFAULT_MAX_STEPS}
_UNLIMITED: Final = 1_000_000_000
"""The `max_examples` of a search that runs until its time is up or all faults are tried."""
_SETTING_NAMES: Final = tuple(
    [name for name in signature(settings.__init__).parameters if name not in ("self", "parent")]
)
_HYPOTHESIS_STEPS: Final = 50
"""Hypothesis' default of `stateful_step_count`."""
_UNSUPPORTED_REASONS: Final = {
    "deadline": "a verdict must not depend on the speed of the machine. `max_dispatches` limits the work of an example",
    "database": "failures are kept as scenario files, in `known/` of `--sim-artefacts`. They run first in later sessions",
    "backend": "a solver cannot follow values through a simulated run",
}


class SettingError(InvalidArgument):
    """A test has a setting or a decorator of Hypothesis that cannot work."""


@dataclass(frozen=True, kw_only=True)
class OwnSettings:
    """The settings that a property or a service test declares."""

    values: Mapping[str, Any] = field(default_factory=dict)
    """Arguments of `hypothesis.settings`."""
    seed: Any = None
    """The argument of `@seed`."""
    reproduce_failure: tuple[str, bytes] | None = None
    """The arguments of `@reproduce_failure`."""


@dataclass(frozen=True, kw_only=True)
class SearchSettings:
    """The settings of one search, from all sources."""

    hypothesis: settings
    """The settings under which an example runs."""
    seed: Any
    """None for a random one."""
    examples_without_list: int
    """The number of examples under `--sim-all-faults` for a test without a fault list, such as a property."""
    usual_examples: int
    """The number of examples without `--sim-examples`. Finishing the fault list never ends a search earlier."""
    shrinks: bool
    remembers: bool
    """Whether failures run first in later sessions."""


def seed_number(seed: Any) -> int:
    """Convert a seed of any type to a 64-bit integer. None gives a random integer."""
    return Random(seed).getrandbits(64)  # noqa: S311  # no secret


def choose_settings(own: OwnSettings, options: Options) -> SearchSettings:
    """Return the settings of a search.

    `--sim-profile` scales the test's number of examples, while `--sim-examples`, `--sim-seconds`
    and `--sim-all-faults` replace it.
    """
    values = _merge_sources(own, options)
    seed = _choose_seed(own, options, derandomize=values.get("derandomize", False))
    phases = values.get("phases", Phase)

    # As in Hypothesis, nothing is remembered if a decorator fixes the examples, or without a database.
    has_fixed_examples = own.seed is not None or own.reproduce_failure is not None
    is_database_off = "database" in values and values["database"] is None
    remembers = Phase.reuse in phases and not has_fixed_examples and not is_database_off

    usual_examples = options.profile.examples(values["max_examples"])
    examples = options.examples or usual_examples
    is_open_ended = options.seconds or (options.all_faults and not options.examples)

    hypothesis_values: dict[str, Any] = {
        **values,
        "max_examples": _UNLIMITED if is_open_ended else examples,
        "derandomize": False,  # `seed` has the same effect, and a report can name it
        "deadline": None,
    }
    # Under pytest a search always has a seed, and known failures replace Hypothesis' database.
    if seed is not None or not remembers:
        hypothesis_values["database"] = None
    return SearchSettings(
        hypothesis=settings(**hypothesis_values),
        seed=seed,
        examples_without_list=_UNLIMITED if options.seconds else examples,
        usual_examples=usual_examples,
        shrinks=options.profile.shrinks and Phase.shrink in phases and options.shrink_seconds != 0,
        remembers=remembers,
    )


def _merge_sources(own: OwnSettings, options: Options) -> dict[str, Any]:
    """Merge our defaults, Hypothesis' profile, the options and the test's settings. Later sources win."""
    values: dict[str, Any] = {**_DEFAULTS, **_loaded_profile_settings()}
    if options.profile_sizes is not None:
        values.update(asdict(options.profile_sizes))
    # Hypothesis derandomizes in CI, but `--sim-profile=nightly` needs a new seed every night.
    if options.has_profile or options.profile.derandomize:
        values["derandomize"] = options.profile.derandomize
    values.update(own.values)
    return values


def with_search_seed(options: Options, own: OwnSettings) -> Options:
    """Return `options` with the seed that a test will use, so that a pytest command can repeat it."""
    if options.random_seed is None:  # not a pytest session
        return options
    seed = choose_settings(own, options).seed
    # `@seed` accepts any value, but a command line does not.
    return replace(options, seed=seed if type(seed) in (int, str) else None)


def _choose_seed(own: OwnSettings, options: Options, *, derandomize: bool) -> Any:
    if own.seed is not None:
        return own.seed
    if options.seed is not None:
        return options.seed
    return 0 if derandomize else options.random_seed


def sizes_of(own: OwnSettings) -> dict[str, int]:
    """Return a test's `max_examples` and `stateful_step_count`, ignoring the `--sim-*` options."""
    values = {**_DEFAULTS, **_loaded_profile_settings(), **own.values}
    return {name: values[name] for name in _DEFAULTS}


def _loaded_profile_settings() -> dict[str, Any]:
    """Return the settings of the loaded Hypothesis profile that apply to searches."""
    name, profile = _hypothesis.loaded_profile()
    if name.startswith(PROFILE_PREFIX):  # it mirrors `--sim-profile`, whose factor must not apply twice
        return {"verbosity": profile.verbosity}
    chosen = {name: getattr(profile, name) for name in _SETTING_NAMES if name not in _UNSUPPORTED_REASONS}
    if profile.stateful_step_count == _HYPOTHESIS_STEPS:  # presumably not set, so our default applies
        del chosen["stateful_step_count"]
    # `derandomize` implies no database, and Hypothesis sets it in CI. Failures are remembered there too.
    if profile.database is None and not profile.derandomize:
        chosen["database"] = None
    return chosen


def changed_settings(given: settings, test_name: str, inherited_examples: int | None) -> dict[str, Any]:
    """Return the values that the user passed to `@settings`.

    Hypothesis does not record which arguments were given, so take those that differ from the default.

    Args:
        given: The object of `@settings`.
        test_name: For errors.
        inherited_examples: The test's number of examples without the decorator; None if the test sets its own.

    Raises:
        SettingError: If a setting cannot work.
    """
    if not isinstance(given, settings):
        raise SettingError(f"{test_name}: the settings are {given!r}; write `settings(...)`")
    default = settings()
    changes = {
        name: getattr(given, name)
        for name in _SETTING_NAMES
        if _comparable_value(given, name) != _comparable_value(default, name)
    }
    for name, reason in _UNSUPPORTED_REASONS.items():
        if changes.get(name) not in (None, "hypothesis"):  # switching off is fine, as is the default backend
            raise SettingError(f"{test_name}: a property takes no `{name}`: {reason}")
    if Phase.generate not in changes.get("phases", Phase):
        raise SettingError(f"{test_name}: `phases` must have `Phase.generate`; without it a property tests nothing")
    # If nothing differs, the user has set a value that equals the default. Running more examples is the safe guess.
    if not changes and inherited_examples is not None and given.max_examples > inherited_examples:
        changes["max_examples"] = given.max_examples
    if given.derandomize:  # this implies `database=None`, which must not disable known failures
        changes.pop("database", None)
    return changes


def _comparable_value(given: settings, name: str) -> object:
    """Return a setting in a form that `==` can compare. Older versions of Hypothesis compare databases by identity."""
    value = getattr(given, name)
    return (type(value), getattr(value, "path", None)) if name == "database" else value
