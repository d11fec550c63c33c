"""`membership.properties` in a user's project, and the mistakes that a user can make."""

import doctest

import pytest

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import InputError
from simharness.systems.swim import membership
from simharness.systems.swim.membership import (  # pytest must not collect an imported property
    Healthy,
    Member,
    member,
    suite,
)
from tests.documents import ROOT
from tests.stateful.running import run_pytest

MEMBER = Member("swim", settle_ms=15_000)


def subclass(base, **attributes):
    return type(base)(base.__name__, (base,), {"__module__": __name__, "member": MEMBER, **attributes})


@pytest.mark.slow
def test_one_line_collects_all_properties_and_one_that_lacks_events_says_so(tmp_path):
    example = ROOT / "examples/membership"
    source = example.joinpath("swim.py").read_text("utf-8")
    tmp_path.joinpath("swim.py").write_text(source.replace("SwimIncarnationBumped", "Other"), "utf-8")
    test = example.joinpath("test_swim.py").read_text("utf-8")
    tmp_path.joinpath("test_swim.py").write_text(test.replace("TestSwim", "any_name"), "utf-8")

    output = run_pytest(tmp_path, "-q", "--sim-profile=fix", "--sim-examples=1", "-k", "Healthy or GossipFlap").stdout
    assert "1 failed, 1 passed, 11 deselected" in output
    assert "a, b, c recorded no `SwimIncarnationBumped` event" in output


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "ShortOutage: set `tolerated_outage_ms`"),
        ({"without": ["ShortOutage"]}, "must list properties such as"),
        ({"max_exampels": 3}, "was `max_examples` meant"),
        ({"member": "swim"}, "must be a `membership.Member`"),
    ],
)
def test_a_wrong_call_is_refused(arguments, message):
    with pytest.raises(InputError, match=message):
        membership.properties(**{"member": MEMBER, **arguments})


def test_a_subclass_adds_assertions_and_replaces_the_member():
    count = sim.EventCount(event_kind="SwimTransition", min=1)
    parent = subclass(Healthy, assertions=(count,))
    child = subclass(parent, member=Member("swim", settle_ms=1_000))
    formed, stable, added = SeededExamples("example", child).example(0).scenario.assertions
    assert (formed.at_ns, stable.window_start_ns, added) == (sim.NS_PER_S, sim.NS_PER_S, count)


@pytest.mark.parametrize(("name", "value"), [("member", None), ("quiet_ms", 1), ("faults", sim.faults())])
def test_a_wrong_attribute_is_refused(name, value):
    with pytest.raises(TypeError, match=f"`{name}"):
        subclass(Healthy, **{name: value})


def test_a_property_that_does_not_apply_is_refused():
    with pytest.raises(TypeError, match="needs a relay"):
        subclass(membership.NoHeadOfLineBlocking)
    with pytest.raises(TypeError, match="`dead_is_final` is set"):
        subclass(membership.PartitionHeals, member=Member("swim", settle_ms=1_000, dead_is_final=True))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("settle_ms", 1e4),
        ("max_peers", 2),
        ("config", 3),
        ("link", 80),
        ("via", "R"),
        ("suspects_first", "yes"),
        ("tolerated_outage_ms", 0),
        ("tolerated_outage_ms", 1_000),
    ],
)
def test_a_wrong_argument_is_refused(name, value):
    with pytest.raises(InputError, match=f"Member.{name}"):
        Member("swim", **{"settle_ms": 1_000, name: value})


@pytest.mark.parametrize("module", [membership, member, suite])
def test_the_docstring_examples_run(module):
    assert doctest.testmod(module, extraglobs={"__name__": "example"}).failed == 0
