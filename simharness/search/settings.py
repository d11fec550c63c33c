"""Decides the settings and the seed of a search (ruling K16)."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from inspect import signature
from random import Random
from typing import Any, Final

from hypothesis import Phase, Verbosity, settings
from hypothesis.errors import InvalidArgument
from msgspec.structs import asdict, replace

from simharness.search.draws import _hypothesis
from simharness.search.draws._hypothesis import ANY_SPEED
from simharness.search.session_options import DEFAULT_MAX_EXAMPLES, PROFILE_PREFIX, Options

DEFAULT_MAX_STEPS: Final = 40
"""The `max_steps` of a property that sets none."""
_DEFAULTS: Final = {"max_examples": DEFAULT_MAX_EXAMPLES, "stateful_step_count": DEFAULT_MAX_STEPS}
_UNLIMITED: Final = 1_000_000_000
"""The number of examples of a search that a time or the end of its list ends."""
_NAMES: Final = tuple([name for name in signature(settings.__init__).parameters if name not in ("self", "parent")])
_HYPOTHESIS_STEPS: Final = 50
"""Hypothesis' default of `stateful_step_count`."""
_REFUSED: Final = {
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
    """For Hypothesis' loop, which only draws examples. The other fields have what we do in its place."""
    seed: Any
    """None lets Hypothesis choose."""
    examples_without_list: int
    """Where `--sim-all-faults` ends a search that has no list of single faults, such as that of a property."""
    usual_examples: int
    """The number of examples without `--sim-examples`. A list that is done ends no search before it."""
    shrinks: bool
    remembers: bool
    """Whether failures run first in later sessions."""
    prints_blob: bool


def seed_number(seed: Any) -> int:
    """Return a number for the seed of a search, which may be any value. For None it is a random one."""
    return Random(seed).getrandbits(64)  # noqa: S311  # no secret


def choose_settings(own: OwnSettings, options: Options) -> SearchSettings:
    """Return the settings of a search.

    A value comes from the test, else from `--sim-profile`, else from Hypothesis' loaded profile, else from our defaults.
    `--sim-profile` then scales the number of examples; `--sim-examples`, `--sim-seconds` and `--sim-all-faults` replace it.
    """
    profile = options.profile
    # Hypothesis' profile derandomizes in CI. There `--sim-profile=nightly` must still get a new seed each night.
    of_options = {"derandomize": profile.derandomize} if options.has_profile or profile.derandomize else {}
    sizes = {} if options.profile_sizes is None else asdict(options.profile_sizes)
    values: dict[str, Any] = {**_DEFAULTS, **_of_profile(), **sizes, **of_options, **own.values}
    seed = _choose_seed(own, options, derandomize=values.get("derandomize", False))
    phases, verbosity = values.get("phases", Phase), values.get("verbosity", Verbosity.normal)
    # As in Hypothesis, nothing is remembered with a decorator that fixes the examples, or without a database.
    is_fixed = own.seed is not None or own.reproduce_failure is not None
    remembers = not is_fixed and Phase.reuse in phases and values.get("database", True) is not None
    usual = profile.examples(values["max_examples"])
    examples = options.examples or usual
    is_open_ended = options.seconds or (options.all_faults and not options.examples)
    for_loop: dict[str, Any] = {
        "max_examples": _UNLIMITED if is_open_ended else examples,
        "derandomize": False,  # the seed has that effect, and a report can name it
        # Each failure is shrunk immediately (see `shrinking`), which takes too long to look for more.
        "phases": [phase for phase in phases if phase not in (Phase.shrink, Phase.explain)],
        "report_multiple_bugs": False,
        # Our report has the steps, the notes and the blob. Hypothesis would add the steps from before shrinking.
        "verbosity": Verbosity.quiet if verbosity == Verbosity.normal else verbosity,
        "print_blob": False,
        "deadline": None,
        "suppress_health_check": (*ANY_SPEED["suppress_health_check"], *values.get("suppress_health_check", ())),
        "backend": _hypothesis.BACKEND,
    }
    if seed is not None or not remembers:  # only a search without pytest has no seed, and needs Hypothesis' database
        for_loop["database"] = None
    return SearchSettings(
        hypothesis=settings(**values | for_loop),
        seed=seed,
        examples_without_list=_UNLIMITED if options.seconds else examples,
        usual_examples=usual,
        shrinks=profile.shrinks and Phase.shrink in phases and options.shrink_seconds != 0,
        remembers=remembers,
        prints_blob=bool(values.get("print_blob")),
    )


def with_search_seed(options: Options, own: OwnSettings) -> Options:
    """Return `options` with the seed that a test will use, so that a pytest command can repeat it."""
    if options.random_seed is None:  # not a pytest session
        return options
    seed = choose_settings(own, options).seed
    # `@seed` accepts any value, but a command line does not.
    return replace(options, seed=seed if type(seed) in (int, str) else None)


def _choose_seed(own: OwnSettings, options: Options, *, derandomize: bool) -> Any:
    """Return the seed of `@seed`, else that of `--hypothesis-seed`, else 0 with `derandomize`, else the session's random one."""
    seeds = own.seed, options.seed, 0 if derandomize else options.random_seed
    return next((seed for seed in seeds if seed is not None), None)


def sizes_of(own: OwnSettings) -> dict[str, int]:
    """Return the numbers of examples and steps, before an option of the session changes them."""
    values = {**_DEFAULTS, **_of_profile(), **own.values}
    return {name: values[name] for name in _DEFAULTS}


def _of_profile() -> dict[str, Any]:
    """Return the settings of Hypothesis' loaded profile that hold for searches. Its others are meant for other tests."""
    name, profile = _hypothesis.loaded_profile()
    if name.startswith(PROFILE_PREFIX):  # it follows `--sim-profile`, which would count twice
        return {"verbosity": profile.verbosity}
    chosen = {name: getattr(profile, name) for name in _NAMES if name not in _REFUSED}
    if profile.stateful_step_count == _HYPOTHESIS_STEPS:
        del chosen["stateful_step_count"]
    # `derandomize` implies no database, and Hypothesis sets it in CI. Failures are remembered there too.
    return chosen | ({"database": None} if profile.database is None and not profile.derandomize else {})


def changed_settings(given: settings, test_name: str, inherited_examples: int | None) -> dict[str, Any]:
    """Return what a user has set. A `settings` object does not tell that, so it is each value that differs from the default.

    Args:
        given: The object of `@settings`.
        test_name: For errors.
        inherited_examples: The number of examples that the test has without it; None if the test sets its own.

    Raises:
        SettingError: If a setting cannot work.
    """
    if not isinstance(given, settings):
        raise SettingError(f"{test_name}: the settings are {given!r}; write `settings(...)`")
    default = settings()
    changes = {name: getattr(given, name) for name in _NAMES if _value(given, name) != _value(default, name)}
    for name, reason in _REFUSED.items():
        if changes.get(name) not in (None, "hypothesis"):
            raise SettingError(f"{test_name}: a property takes no `{name}`: {reason}")
    if Phase.generate not in changes.get("phases", Phase):
        raise SettingError(f"{test_name}: `phases` must have `Phase.generate`; without it a property tests nothing")
    # If nothing differs, the user has set a value that equals the default. To run too many examples is the safe guess.
    if not changes and inherited_examples is not None and given.max_examples > inherited_examples:
        changes["max_examples"] = given.max_examples
    if given.derandomize:
        changes.pop("database", None)
    return changes


def _value(given: settings, name: str) -> object:
    """Return a setting in a form that `==` can compare. Older versions of Hypothesis compare databases by identity."""
    value = getattr(given, name)
    return (type(value), getattr(value, "path", None)) if name == "database" else value
