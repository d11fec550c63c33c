"""What a property class may declare: a slip is refused where the class is defined, by name, and the rest is left alone."""

from typing import Any, ClassVar

import pytest
from hypothesis.stateful import Bundle, rule

from simharness import EventCount, SimulationMachine, fault, faults, ints, meshes
from simharness.systems.swim.assertions import AllAliveThroughout, NoFlapWhileProbesOk
from tests.stateful.running import project, run_pytest

COUNT = EventCount(event_kind="Nothing", max=0)


class Patient:
    """A mixin that sets what a property knows, and brings something of its own."""

    max_examples = 3
    patience = 4


class Hasty:
    """A mixin with a slip."""

    max_exmples = 3


def defined(*bases: type, **attributes: Any) -> type:
    return type("Mine", (*bases, SimulationMachine), {"__module__": "tests.of_mine", **attributes})


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("max_exmples", "max_examples"),
        ("fault", "faults"),
        ("assertion", "assertions"),
        ("max_step", "max_steps"),
        ("duration_ms", "max_duration_ms"),
        ("scenario", "scenarios"),
        ("required", "requires"),
    ],
)
@pytest.mark.parametrize(
    "value",
    [3, faults(), (COUNT,), ints(1, 3), NoFlapWhileProbesOk.each_peer()],
    ids=["number", "faults", "assertions", "strategy", "template"],
)
def test_a_misspelt_attribute_is_refused(name: str, meant: str, value: object) -> None:
    """Whatever its value is, annotated or not: the text names the class, the attribute, and what it is like."""
    text = rf"tests\.of_mine\.Mine: `{name}` is not an attribute of a property: was `{meant}` meant\?"
    with pytest.raises(TypeError, match=text):
        defined(**{name: value})
    with pytest.raises(TypeError, match=text):
        defined(**{name: value, "__annotations__": {name: object}})


def test_an_unknown_plain_attribute_is_refused() -> None:
    """It would be read by nobody; the nearest name is told, and how to have one of one's own."""
    with pytest.raises(TypeError, match=r"Mine: `patience` is not an .* closest is `\w+`.* Annotate .* underscore"):
        defined(patience=4)


def test_a_mixin_with_a_slip_is_named() -> None:
    """What is misspelt in a mixin would be ignored just so."""
    with pytest.raises(
        TypeError,
        match="Mine: `max_exmples` of its mixin Hasty is not an attribute of a property: was `max_examples` meant",
    ):
        defined(Hasty)


def test_valid_attributes_are_accepted() -> None:
    """Own rules with their bundles and strategies, helpers, private and annotated attributes, mixins, and what a base has."""

    class Base(Patient, SimulationMachine):
        targets = Bundle("targets")
        pauses = ints(1, 3)
        limit: ClassVar[int] = 3
        _cache = ()

        @rule(ms=pauses)
        def wait(self, ms: int) -> None:
            """Do nothing."""

        @property
        def bug(self) -> int:
            """Return nothing of interest."""
            return 0

    class Further(Base):
        limit = 4
        patience = 5
        max_examples = 7

    assert (Base.max_examples, Further.max_examples, Further.limit, Further.patience) == (3, 7, 4, 5)


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("assertions", COUNT, r"`assertions` is <EventCount>; it must be a tuple"),
        (
            "assertions",
            (COUNT, AllAliveThroughout),
            r"`assertions\[1\]` is <class .*AllAliveThroughout'>; it must be",
        ),
        ("faults", (fault.Partition,), r"`faults` is \(<class .*\); it must be a set of faults"),
        ("scenarios", meshes, r"`scenarios` is <function>; it must be a strategy of scenarios"),
        ("step_ms", 50, r"`step_ms` is 50; it must be a strategy of integers"),
        ("max_examples", 0, r"`max_examples` is 0; it must be an integer of at least 1"),
        ("max_examples", "3", r"`max_examples` is '3'"),
        ("max_steps", 2.5, r"`max_steps` is 2\.5"),
        ("quiet_ms", -1, r"`quiet_ms` is -1; it must be an integer of at least 0"),
        ("max_duration_ms", True, r"`max_duration_ms` is True"),
        ("requires", "partition", r"`requires` is 'partition'; it must be a tuple of counter names"),
        ("name", 3, r"`name` is 3; it must be a string"),
    ],
)
def test_a_value_of_another_form_is_refused(name: str, value: object, text: str) -> None:
    """At the definition, and not after many runs from deep inside."""
    with pytest.raises(TypeError, match=rf"tests\.of_mine\.Mine: {text}"):
        defined(**{name: value})


def test_values_of_the_right_form_are_taken() -> None:
    """Lists as well as tuples, None for what may be absent, and what a property of the class computes."""
    defined(assertions=[COUNT], requires=None, faults=faults(fault.Partition), step_ms=ints(1, 2), quiet_ms=0)
    defined(scenarios=property(lambda self: meshes("echo")), assertions=property(lambda self: (COUNT,)))


@pytest.mark.slow
def test_pytest_shows_the_slip(tmp_path: Any) -> None:
    """A module with one is a collection error that says what is wrong; nothing runs."""
    text = """
from simharness import EventCount, SimulationMachine, meshes


class Quiet(SimulationMachine):
    scenarios = meshes("echo")
    assertions = (EventCount(event_kind="Nothing", max=0),)
    max_exmples = 3


TestQuiet = Quiet.TestCase
"""
    done = run_pytest(project(tmp_path, test_quiet=text), "-q")
    assert done.returncode == 2
    assert "test_quiet.Quiet: `max_exmples` is not an attribute of a property: was `max_examples` meant?" in done.stdout
