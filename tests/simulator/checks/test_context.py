"""What an evaluation knows before the first record."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario_files.resolved import read_assertion, read_resolved
from simharness.systems.swim.assertions.cluster import Cluster
from tests.simulator.checks.strategies import ASSERTIONS, CAST
from tests.simulator.checks.support import scenario, stage, swim, toml


@given(assertions=st.lists(ASSERTIONS, max_size=4), peers=CAST)
def test_a_bundle_tells_what_the_scenario_told(assertions: list[Assertion], peers) -> None:
    """Both sides start from the same facts: that is the first half of their agreement."""
    made = scenario(assertions, peers)
    assert read_resolved(toml(made)) == made


def test_members() -> None:
    """Timeouts and ticks of a plain node, of an embedded one and of a stage without one."""
    cluster = Cluster(scenario((), (swim("a", initial_incarnation=7), stage("b", node=True), stage("c"))))
    a, b, c = cluster.members
    assert (a.membership, a.suspicion_timeout_ns, a.initial_incarnation, a.tick_period_ns) == ("swim", 6, 7, 1)
    assert (b.kind, b.membership, b.suspicion_timeout_ns) == ("stage", "swim", 6)
    assert (c.membership, c.suspicion_timeout_ns, c.initial_incarnation) == ("stage", None, 0)
    assert cluster.member("b") is b
    assert cluster.member("x") is None


def test_an_integer_that_no_verdict_can_hold() -> None:
    """The scenario of a bundle can be edited. The loader refuses such a number too."""
    with pytest.raises(ValueError, match="min: integer 10000000000000000000000 does not fit 64 bits"):
        read_assertion({"kind": "event_count", "event_kind": "X", "min": 10**22})
