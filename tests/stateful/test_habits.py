"""Hypothesis' settings and decorators on a property: each works, or is refused with the reason."""

import re
import sys
from contextlib import contextmanager
from dataclasses import replace
from importlib import import_module

import pytest
from hypothesis import (
    Phase,
    Verbosity,
    example,
    is_hypothesis_test,
    note,
    reproduce_failure,
    seed,
    settings,
    target,
)
from hypothesis import strategies as st
from hypothesis.database import InMemoryExampleDatabase
from hypothesis.errors import DidNotReproduce, FailedHealthCheck, InvalidArgument, Unsatisfiable
from hypothesis.reporting import with_reporter
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule, run_state_machine_as_test

import simharness as sim
from simharness.search import loop as search
from simharness.search import session_options
from simharness.search.draws._hypothesis import loaded_profile
from simharness.search.options import CI, Options, Profile
from simharness.search.settings import OwnSettings, choose_settings
from simharness.support.errors import InputError
from tests.stateful.running import explore, settings_of
from tests.stateful.test_rules import COUNTER, commands


@contextmanager
def profile(**values):
    """Load a profile that has Hypothesis' defaults and these values."""
    before, _ = loaded_profile()
    settings.register_profile("of-a-test", settings.get_profile("default"), **values)
    settings.load_profile("of-a-test")
    try:
        yield
    finally:
        settings.load_profile(before)


@pytest.fixture(autouse=True)
def _default_profile():
    with profile():
        yield


def machine(limit=1_000, **members):
    """Return a new property that fails for a value of `limit`. `_drawn` has the values of its examples."""

    class Pushes(sim.SimulationMachine):
        scenarios = sim.meshes(COUNTER, peers=1)
        max_duration_ms = 400
        _drawn = []

        @rule(value=st.integers(0, 100))
        def push(self, value):
            self._drawn.append(value)
            note(f"pushes {value}")
            assert self.call("a", "push", argument=value).result < limit

    return type("Pushes", (Pushes,), members)


def sizes(pushes):
    chosen = pushes.TestCase.settings
    return {"max_examples": chosen.max_examples, "stateful_step_count": chosen.stateful_step_count}


def drawn(pushes, **options):
    assert explore(pushes, **options)[1] is None
    return pushes._drawn


def test_settings_change_only_what_they_name():
    """The deadline does not come back, and a subclass inherits settings and may have its own."""
    base = settings(max_examples=3, print_blob=True)(machine(max_steps=7))
    derived = settings(stateful_step_count=5)(type("Derived", (base,), {}))
    chosen = settings_of(derived).hypothesis
    assert (chosen.max_examples, chosen.stateful_step_count, chosen.deadline) == (3, 5, None)
    assert (derived.TestCase.settings.print_blob, base.TestCase.settings.stateful_step_count) == (True, 7)
    assert (explore(derived)[0].counts.examples, explore(derived, profile=CI)[0].counts.examples) == (3, 6)


def test_settings_may_be_assigned_to_the_test_case():
    """Also those that derive from its own, or in a subclass of it."""
    pushes = machine(max_steps=4)
    pushes.TestCase.settings = settings(pushes.TestCase.settings, max_examples=2)
    assert (explore(pushes)[0].counts.examples, pushes.max_steps) == (2, 4)
    with session_options.using(Options(seed=0)) as session:
        type("Test", (pushes.TestCase,), {"settings": settings(max_examples=9)})("runTest").runTest()
    assert session.stats("pushes").counts.examples == 9


@pytest.mark.parametrize(
    "values", [{"deadline": 500}, {"database": InMemoryExampleDatabase()}, {"backend": "hypothesis-urandom"}]
)
def test_a_setting_that_cannot_work_is_refused(values):
    """As a decorator and in a subclass of the `TestCase`."""
    message = f"takes no `{next(iter(values))}`: "
    with pytest.raises(InvalidArgument, match=message):
        settings(**values)(machine())
    with pytest.raises(InvalidArgument, match=message):
        type("Test", (machine().TestCase,), {"settings": settings(**values)})().runTest()


@pytest.mark.parametrize(
    ("values", "remembers"),
    [
        ({"deadline": None, "report_multiple_bugs": False}, True),
        ({"derandomize": True}, True),
        ({"database": None}, False),
        ({"phases": [Phase.generate, Phase.shrink]}, False),
    ],
)
def test_known_failures_follow_the_settings_of_the_database(values, remembers):
    """`derandomize` is the exception: Hypothesis sets it in CI."""
    assert settings_of(settings(**values)(machine())).remembers is remembers


def test_phases_switch_shrinking_off():
    """The failure keeps its steps."""
    _, error = explore(settings(phases=[Phase.generate])(machine(50)))
    assert [command.argument for command in commands(error.failure.scenario)] != [50]
    assert "state.push(" in str(error)


def test_a_rule_must_not_return_a_value():
    with pytest.raises(FailedHealthCheck, match="should return None"):
        explore(machine(push=rule()(lambda _: 1)))


def test_a_filter_that_rejects_everything_is_an_error():
    with pytest.raises(Unsatisfiable, match="all 500 examples were rejected"):
        explore(machine(scenarios=sim.meshes(COUNTER, peers=1).filter(lambda _: False)))


def test_a_profile_gives_what_the_property_does_not_set():
    """Its deadline is meant for other tests, so it is no error."""
    with profile(max_examples=2, stateful_step_count=3, deadline=1):
        assert explore(machine())[0].counts.examples == 2
        assert sizes(machine()) == {"max_examples": 2, "stateful_step_count": 3}
        assert sizes(machine(max_examples=100, max_steps=9)) == {
            "max_examples": 100,
            "stateful_step_count": 9,
        }
    with profile(database=None):
        assert not settings_of(machine()).remembers
    assert sizes(machine()) == {"max_examples": 100, "stateful_step_count": 40}


def test_a_seed_fixes_the_examples():
    """`@seed` wins over the seed of the session, and `derandomize` is the seed 0."""

    def small():
        return machine(max_examples=3, max_steps=8)

    assert drawn(seed(5)(small()), seed=1) == drawn(small(), seed=5) != drawn(small(), seed=0)
    assert drawn(settings(derandomize=True)(small()), seed=None) == drawn(small(), seed=0)


def test_a_seed_gives_the_same_examples_after_an_unrelated_import(tmp_path, monkeypatch):
    """Hypothesis would draw the constants of each imported module of the project."""

    def large_values():
        push = rule(value=st.integers(0, 10**6))(lambda self, value: self._drawn.append(value))
        return drawn(machine(max_examples=10, large=push))

    before = large_values()
    tmp_path.joinpath("many_constants.py").write_text(f"VALUES = {[*range(4_000, 5_000)]}")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "many_constants", import_module("many_constants"))
    assert large_values() == before


@pytest.mark.parametrize(
    ("own", "options", "in_ci", "expected"),
    [
        ({}, {}, False, 99),
        ({}, {}, True, 0),
        ({}, {"has_profile": True}, True, 99),
        ({}, {"profile": CI, "has_profile": True}, False, 0),
        ({"values": {"derandomize": True}}, {"has_profile": True}, False, 0),
        ({"values": {"derandomize": True}}, {"seed": 3}, True, 3),
        ({"seed": 0}, {"seed": 3}, False, 0),
    ],
)
def test_the_order_of_the_sources_of_a_seed(own, options, in_ci, expected):
    """`@seed`, the option, `derandomize` of the test, of `--sim-profile` or of Hypothesis' profile, and last the random one."""
    with profile(derandomize=in_ci):
        assert choose_settings(OwnSettings(**own), Options(random_seed=99, **options)).seed == expected


def test_without_pytest_the_database_keeps_the_failure_of_each_property(monkeypatch):
    database, real = InMemoryExampleDatabase(), search.choose_settings

    def in_memory(*arguments):
        chosen = real(*arguments)
        return replace(chosen, hypothesis=settings(chosen.hypothesis, database=database))

    monkeypatch.setattr(search, "choose_settings", in_memory)
    for members in ({"name": "first"}, {"name": "second"}, {"name": "first", "__module__": "another"}):
        explore(machine(0, **members), profile=Profile(name="quick", shrinks=False), seed=None)
    assert sum(map(bool, database.data.values())) == 3
    assert explore(machine(name="first", max_examples=2), seed=None)[1] is None
    assert sum(map(bool, database.data.values())) == 2


def test_without_pytest_a_property_that_tests_nothing_fails_too():
    unreachable = machine(push=precondition(lambda _: False)(machine().push), max_examples=3)
    with session_options.using(Options(seed=0)), pytest.raises(AssertionError, match=r"^pushes: push never ran"):
        unreachable.TestCase().runTest()


@pytest.mark.slow
def test_the_blob_reproduces_a_failure():
    """It takes one example, and is an error once the bug is fixed."""
    _, error = explore(settings(print_blob=True)(machine(90)))
    decorator = eval(re.search(r"replay:   @(.*)", str(error))[1], {"reproduce_failure": reproduce_failure})  # noqa: S307
    stats, again = explore(decorator(machine(90)), seed=7)
    assert (stats.counts.examples, again.failure.scenario) == (1, error.failure.scenario)
    assert ("@reproduce_failure" in str(again), str(again).count("# pushes 90")) == (False, 1)
    with pytest.raises(DidNotReproduce):
        explore(decorator(machine()))


def test_example_and_target_are_refused():
    """Neither would have an effect."""
    for pushes in (example(1)(machine()), machine(other=rule()(example(1)(lambda _: None)))):
        with pytest.raises(InvalidArgument, match="takes no `@example`"):
            explore(pushes)
    for members in ({"teardown": lambda _: target(1)}, {"score": invariant()(lambda _: target(0) or None)}):
        with pytest.raises(InputError, match="no score can guide them"):
            explore(machine(**members))


@pytest.mark.parametrize(
    ("verbosity", "shown"),
    [
        (Verbosity.normal, []),
        (Verbosity.verbose, ["example 2: 1 peers", "pushes "]),
        (Verbosity.debug, ["example 2: 1 peers", "pushes ", "state.push(value="]),
    ],
)
def test_verbosity_shows_examples_and_steps(verbosity, shown, monkeypatch):
    """Notes come with the examples."""
    lines = []
    monkeypatch.setattr(session_options.Observer, "announce", lambda _, line: lines.append(line))
    with with_reporter(lines.append):
        explore(settings(verbosity=verbosity)(machine(max_examples=3, max_steps=8)))
    starts = ["example 2: 1 peers", "pushes ", "state.push(value="]
    assert [start for start in starts if any(str(line).startswith(start) for line in lines)] == shown


def test_each_way_to_run_a_machine_has_the_same_examples():
    """Its `TestCase`, and a subclass of that with settings."""
    expected, plain, given = drawn(machine(max_examples=3)), machine(max_examples=3), machine()
    with session_options.using(Options(seed=0)):
        plain.TestCase().runTest()
        type("Test", (given.TestCase,), {"settings": settings(max_examples=3)})().runTest()
    assert plain._drawn == given._drawn == expected
    assert given.max_examples == 100


@pytest.mark.parametrize("given", [None, settings(max_examples=1, database=None)])
@pytest.mark.parametrize("is_factory", [False, True])
def test_run_state_machine_as_test_is_refused(is_factory, given):
    """No code of the property runs, so `teardown` cannot replace the error."""
    pushes = machine(teardown=lambda self: self.call("a", "push", argument=0) and None)
    with pytest.raises(InvalidArgument, match=r"cannot judge a property.*`Pushes.TestCase\(\).runTest\(\)`"):
        run_state_machine_as_test((lambda: pushes()) if is_factory else pushes, settings=given)  # noqa: PLW0108
    assert pushes._drawn == []


def test_a_property_counts_as_a_test_of_hypothesis():
    """Hypothesis' pytest plugin asks this."""
    assert is_hypothesis_test(machine().TestCase().runTest)


@pytest.mark.parametrize("is_factory", [False, True])
def test_other_machines_run_as_in_plain_hypothesis(is_factory):
    """With their seed, their settings and Hypothesis' report."""

    class Plain(RuleBasedStateMachine):
        @rule(value=st.integers(0, 9))
        def small(self, value):
            assert value < 5

    factory = seed(1)((lambda: Plain()) if is_factory else Plain)  # noqa: PLW0108
    with pytest.raises(AssertionError) as caught:
        run_state_machine_as_test(factory, settings=settings(deadline=60_000, database=None))
    assert "state.small(value=5)" in caught.value.__notes__
