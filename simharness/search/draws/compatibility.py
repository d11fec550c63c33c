"""Check that the installed Hypothesis has the private names that the modules called `_hypothesis.py` use.

Any release may rename one. We only assign some of them, so a search might then go on without an error, and test less.
"""

from collections.abc import Iterator
from pkgutil import resolve_name
from typing import Any, Final

import hypothesis
from hypothesis import stateful, strategies

from simharness.support.errors import ArgumentError

OLDEST: Final = (6, 170)
NEWEST_TESTED: Final = "6.187.2"

_DATA: Final = "hypothesis.internal.conjecture.data:ConjectureData"
NAMES: Final = (
    _DATA,
    "hypothesis._settings:local_settings",
    "hypothesis.control:BuildContext",
    "hypothesis.control:current_build_context",
    "hypothesis.database:choices_from_bytes",
    "hypothesis.database:choices_to_bytes",
    "hypothesis.errors:StopTest",
    "hypothesis.internal.conjecture.choice:choice_permitted",
    "hypothesis.internal.conjecture.engine:ConjectureRunner.cached_test_function",
    "hypothesis.internal.conjecture.engine:ConjectureRunner.new_shrinker",
    "hypothesis.internal.conjecture.providers:GLOBAL_CONSTANTS.set_for_type",
    "hypothesis.internal.conjecture.providers:HypothesisProvider._maybe_draw_constant",
    "hypothesis.internal.conjecture.shrinker:sort_key",
    "hypothesis.internal.entropy:deterministic_PRNG",
    "hypothesis.reporting:with_reporter",
    "hypothesis.stateful:VarReference",
    "hypothesis.stateful:get_state_machine_test",
    "hypothesis.statistics:note_statistics",
    "hypothesis.vendor.pretty:RepresentationPrinter.pretty",
)
DATA_ATTRIBUTES: Final = (
    *("choices", "draw", "draw_integer", "draw_times", "events", "hypothesis_runner"),
    *("max_length", "nodes", "prefix", "target_observations"),
)
MACHINE_ATTRIBUTES: Final = ("_initialize_rules_to_run", "_rules_strategy", "bundle", "names_to_values", "setup_state")
RULE_ATTRIBUTES: Final = ("arguments_strategies", "bundles", "function", "preconditions", "targets")
TEST_ATTRIBUTES: Final = (
    "_hypothesis_internal_use_reproduce_failure",
    "_hypothesis_internal_use_seed",
    "_hypothesis_internal_use_settings",
    "hypothesis_explicit_examples",
)


def require_known_internals() -> None:
    """Raise an `ArgumentError` that names the installed version, if we cannot use it."""
    if hypothesis.__version_info__ < OLDEST:
        problem = f"is older than {OLDEST[0]}.{OLDEST[1]}"
    elif missing := next(_missing_names(), None):
        problem = f"has no `{missing}`, which simharness needs"
    else:
        return
    rule = f"{problem}. Run `pip install hypothesis=={NEWEST_TESTED}`, or upgrade simharness"
    raise ArgumentError(f"Hypothesis {hypothesis.__version__}", rule)


def _missing_names() -> Iterator[str]:
    """Yield the names that are gone. Only the first is reliable, because the later checks use the earlier names."""
    for name in NAMES:
        try:
            resolve_name(name)
        except (ImportError, AttributeError):
            yield name.replace(":", ".")

    yield from _missing_in(resolve_name(_DATA)(random=None), DATA_ATTRIBUTES)

    class Machine(stateful.RuleBasedStateMachine):
        TestCase = None  # type: ignore[assignment]  # building it would fix the default settings of all machines

        @stateful.rule(value=strategies.none())
        def step(self, value: None) -> None: ...

    machine: Any = Machine()
    yield from _missing_in(machine, MACHINE_ATTRIBUTES)
    yield from _missing_in(machine.setup_state().rules[0], RULE_ATTRIBUTES)

    @hypothesis.reproduce_failure("", b"")
    @hypothesis.seed(0)
    @hypothesis.example(None)
    def test() -> None: ...

    yield from _missing_in(test, TEST_ATTRIBUTES)


def _missing_in(sample: object, attributes: tuple[str, ...]) -> list[str]:
    return [f"{type(sample).__name__}.{name}" for name in attributes if not hasattr(sample, name)]
