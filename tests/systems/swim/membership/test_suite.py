"""`membership.properties` in a user's project, and the mistakes that a user can make."""

import doctest

import pytest

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import InputError, ScenarioError
from simharness.systems.swim import membership
from simharness.systems.swim.membership import (  # pytest must not collect an imported property
    Healthy,
    Member,
    library,
    member,
)
from tests.documents import ROOT
from tests.stateful.running import run_pytest
from tests.systems.swim import paper_swim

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


@pytest.mark.parametrize(
    ("name", "value"), [("member", None), ("quiet_ms", 1), ("faults", sim.faults()), ("faults", []), ("faults", None)]
)
def test_a_wrong_attribute_is_refused(name, value):
    with pytest.raises(TypeError, match=f"`{name}"):
        subclass(Healthy, **{name: value})


def test_faults_come_from_a_mixin_and_adapt_to_each_member():
    class Pauses:
        faults = sim.faults(sim.fault.PeerPause)

    parent = type("Parent", (Pauses, membership.RandomFaults), {"__module__": __name__, "member": MEMBER})
    child = subclass(parent, member=Member("swim", settle_ms=1_000))
    assert (parent.faults.kinds, parent.faults.from_ms) == (("peer_pause",), 15_000)
    assert (subclass(membership.NoFlap).faults.from_ms, child.faults.from_ms) == (0, 1_000)
    with pytest.raises(TypeError, match="`from_ms` of `faults` is 60000"):
        subclass(membership.RandomFaults, faults=sim.faults(from_ms=60_000))


@pytest.mark.parametrize(("name", "strategy"), [("link", sim.strategies.relays()), ("via", sim.links())])
def test_a_strategy_of_the_wrong_values_is_refused(name, strategy):
    machine = subclass(Healthy, member=Member("swim", settle_ms=1_000, **{name: strategy}))
    with pytest.raises(InputError, match="must be a strategy such as"):
        SeededExamples("example", machine).example(0)


@pytest.mark.parametrize("value", [None, [ROOT]])
def test_a_setting_that_cannot_be_saved_is_refused(value):
    member = Member(paper_swim.variant("correct"), settle_ms=1_000, config={"seeds": value})
    with pytest.raises(ScenarioError, match=r"kind_config\.seeds: a scenario file cannot hold"):
        SeededExamples("example", subclass(Healthy, member=member)).example(0)


TWO_MEMBERS = """
from simharness.systems.swim import membership

CONFIG = {"entry": "agent", "env": {"UPTIME": "1.5"}}
TestExits = membership.properties(membership.Member("program", config=CONFIG, settle_ms=1_000, tolerated_outage_ms=1))
TestGood = membership.properties(membership.Member("swim", settle_ms=5_000, tolerated_outage_ms=1))
"""
AGENT = """
import json, os, time

for peer in os.environ["PEERS"].split(","):
    print(json.dumps({"kind": "SwimTransition", "peer": peer, "to": "Alive"}))
time.sleep(float(os.environ["UPTIME"]))
"""


@pytest.mark.slow
def test_members_that_exit_fail_and_a_second_member_keeps_that_known_failure(tmp_path):
    tmp_path.joinpath("test_two.py").write_text(TWO_MEMBERS, "utf-8")
    tmp_path.joinpath("agent.py").write_text(AGENT, "utf-8")
    output = run_pytest(tmp_path, "-q", "--sim-profile=fix", "--sim-examples=1", "-k", "Healthy").stdout
    assert "no_member_exits" in output
    assert "1 failed, 1 passed" in output
    assert len(list(tmp_path.glob(".simharness/known/*"))) == 1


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


@pytest.mark.parametrize("module", [membership, member, library])
def test_the_docstring_examples_run(module):
    assert doctest.testmod(module, extraglobs={"__name__": "example"}).failed == 0
