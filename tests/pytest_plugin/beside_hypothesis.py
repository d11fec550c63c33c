"""A script that `test_beside_hypothesis.py` runs in a project, with and without simharness.

It runs pytest, and writes what other tests can see of Hypothesis to `seen.json`.
"""

import json
import os
import sys
import warnings
from importlib import import_module
from pathlib import Path

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

VALUES = st.integers() | st.floats() | st.text() | st.binary()
"""Hypothesis draws the constants of local modules for each of these types."""
CACHES = {
    "hypothesis.internal.conjecture.data.STRUCTURAL_COVERAGE_CACHE",
    "hypothesis.internal.conjecture.junkdrawer._gc_cumulative_time",
    "hypothesis.internal.conjecture.junkdrawer._gc_start",
    "hypothesis.internal.conjecture.providers._seen_modules",
    "hypothesis.internal.conjecture.providers._sys_modules_len",
    "hypothesis.internal.entropy._known_random_state_hashes",
    "hypothesis.internal.reflection.eval_cache",
    "hypothesis.stateful.RuleBasedStateMachine.__annotations_cache__",  # from Python 3.14 on
    "hypothesis.stateful.RuleBasedStateMachine._setup_state_per_class",
    "hypothesis.strategies.SearchStrategy.LABELS",
}
"""Hypothesis' own caches and timers, which any use of it changes."""


def state():
    """Return the attributes of Hypothesis' modules and classes, with a copy of each container."""
    found = {"warnings.filters": warnings.filters, "environ": dict(os.environ)}
    for name, module in list(sys.modules.items()):
        if name.startswith(("hypothesis", "_hypothesis")):
            for key, value in vars(module).items():
                found[f"{name}.{key}"] = value
                if isinstance(value, type) and value.__module__ == name:
                    found.update({f"{name}.{key}.{member}": item for member, item in vars(value).items()})
    return {name: value.copy() if type(value) in (dict, list, set) else value for name, value in found.items()}


def changes(before, after):
    """Return the names that have another value. The attributes of newly imported modules do not count."""
    owners = {name.rpartition(".")[0] for name in before}
    added = {name for name in after.keys() - before.keys() if name.rpartition(".")[0] in owners} - set(sys.modules)
    changed = {name for name, old in before.items() if not (after.get(name) is old or after.get(name) == old)}
    return sorted((added | changed) - CACHES)


def import_public_names():
    public_names = import_module("simharness.support.public_names")
    for module in public_names.public_modules():
        for name in public_names.origins(module):
            getattr(import_module(module), name)


def given_examples():
    drawn = []

    @seed(1)
    @settings(max_examples=200, database=None, deadline=None)
    @given(VALUES)
    def test(value):
        drawn.append(repr(value))

    test()
    return drawn


def machine_examples():
    drawn = []

    @seed(1)
    class Foreign(RuleBasedStateMachine):
        @rule(value=VALUES)
        def draw(self, value):
            drawn.append(repr(value))

    run_state_machine_as_test(Foreign)
    return drawn


class Observer:
    """A pytest plugin that looks at Hypothesis after the tests, while the other plugins are still active."""

    def __init__(self, before, seen):
        self.before, self.seen = before, seen

    def pytest_sessionfinish(self):
        self.seen["changed by tests"] = changes(self.before, state())
        # A profile that is loaded after our property was defined must still apply to other machines.
        settings.register_profile("late", max_examples=7, database=None)
        settings.load_profile("late")
        self.seen.update(given=given_examples(), machine=machine_examples())


def main(options):
    given_examples()  # Hypothesis initialises some of its state on first use
    before = state()
    if "no:simharness" not in options:
        import_public_names()
    seen = {"changed by imports": changes(before, state())}
    pytest.main(options, plugins=[Observer(before, seen)])
    Path("seen.json").write_text(json.dumps(seen), "utf-8")


if __name__ == "__main__":
    main(sys.argv[1:])
