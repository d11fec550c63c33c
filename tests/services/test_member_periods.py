"""The bars of the run page for statuses and actions."""

from types import SimpleNamespace

import simharness as sim
from simharness.services.cluster_story import action_periods, status_periods
from simharness.services.shared.operator_faults import OperatorAction
from simharness.simulator.scenario.checks import Event, Trace

S = sim.NS_PER_S


def trace_of(*rows):
    return Trace(None, [Event(number, at * S, "test", event["kind"], event) for number, (at, event) in enumerate(rows)])


def poll(at, member, **status):
    return at, {"kind": "MemberStatus", "member": member, "status": status}


def test_a_bar_ends_with_its_role_or_when_the_member_falls_silent():
    leader = [poll(at, "a", is_leader=True, term=1, index=at) for at in range(1, 9)]
    follower = [poll(at, "b", is_leader=False, follows="a") for at in (1, 2, 7)] + [poll(8, "b", is_leader=False)]
    periods = status_periods(trace_of(*sorted(leader + follower, key=lambda row: row[0])), [])
    bars = {
        member: [(bar.start_ns // S, bar.end_ns // S, bar.label) for bar in bars] for member, bars in periods.items()
    }
    assert bars == {
        "a": [(1, 8, "leader, term 1, index 1 to 8")],
        "b": [(1, 2, "follows a"), (7, 7, "follows a"), (8, 8, "no leader")],
    }


def test_a_follower_that_names_no_leader_is_a_follower_and_a_total_outage_is_a_gap():
    periods = status_periods(trace_of(*[poll(at, "a", is_leader=False) for at in (1, 2, 3, 13, 14)]), [])
    assert [(bar.start_ns // S, bar.end_ns // S, bar.role) for bar in periods["a"]] == [
        (1, 3, "follower"),
        (13, 14, "follower"),
    ]


def test_an_action_lasts_until_it_has_an_outcome():
    faults = [
        SimpleNamespace(mutation=OperatorAction(at_ns=at * S, peer="a", name="compact", duration_ns=S)) for at in (1, 5)
    ]
    ending = {"kind": "ActionEnded", "name": "compact", "peer": "a", "due_ns": S, "outcome": "refused", "error": "busy"}
    bars = [(bar.end_ns // S, bar.label) for _, bar in action_periods(trace_of((3, ending)), faults, 9 * S)]
    assert bars == [(3, "compact: refused"), (9, "compact: unfinished")]
