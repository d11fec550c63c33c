"""The states of hosts, from their snapshots and their events."""

from typing import Any

import simharness as sim
from simharness.report.html.charts import Palette
from simharness.report.story.run_report import RunReport
from simharness.report.story.states import SampledStates, StateSpan, states_of
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.checks import Event, Trace
from tests.documents import ROOT


def test_only_a_restart_is_called_one() -> None:
    """A field without a value for a while is none. What a restart forgot is named; a host that forgot nothing is not."""
    request = {0: {"term": 1, "request": 1}, 1: {"term": 1, "request": None}, 2: {"term": 1, "request": 2}}
    killed = {0: {"term": 3, "log": 4}, 2: {"term": 0, "log": 4}}
    same = {0: {"term": 3}, 2: {"term": 3}}
    late = {1: {"term": 1}, 2: {"term": 1}}
    hosts = {"a": request, "b": killed, "c": same, "d": late}
    assert SampledStates([0, 1, 2], hosts, 3).restarts() == [(2, "b", "back up, term 3 -> 0")]


def strips(scenario: str, *events: tuple[str | None, dict[str, Any]]) -> dict[str, list[tuple[int, int, str]]]:
    """Return the states of a run that recorded an event each nanosecond."""
    lines = [Event(at, at, host, event["kind"], event) for at, (host, event) in enumerate(events)]
    view = RunReport(Trace(sim.load(ROOT / scenario), lines), (), (), {}, (), len(lines), "")
    return {peer: [*map(tuple, spans)] for peer, spans in states_of(view, Kinds(), SampledStates([], {}, 0)).items()}


def test_a_member_is_what_others_declare_it() -> None:
    """SWIM reports states of other members. Its other events are none."""
    moved = {"kind": "SwimTransition", "peer": "stage-0", "reason": "gossip"}
    found = strips(
        "scenarios/reproduction/gossip_flap.toml",
        ("stage-1", moved | {"to": "Suspect"}),
        ("stage-1", {"kind": "SwimProbeSent"}),
        ("stage-2", moved | {"to": "Suspect"}),
        ("stage-2", moved | {"to": "Alive"}),
    )
    assert found == {"stage-0": [(0, 3, "Suspect"), (3, 4, "Alive")]}


def test_events_that_alternate_are_states() -> None:
    """Without a declaration and without snapshots, the last event is the state, until a kill. What repeats itself is no state."""
    kill = {"kind": "Mutation", "mutation": {"kind": "peer_kill", "peer": "a"}}
    used = ("a", {"kind": "Used"})
    events = [("a", {"kind": "Locked"}), used, used, used, ("a", {"kind": "Released"}), (None, kill), used]
    assert strips("scenarios/raft/healthy.toml", *events) == {"a": [(0, 4, "Locked"), (4, 5, "Released")]}


def test_values_from_different_pictures_get_distinct_colours() -> None:
    palette = Palette()
    leader = StateSpan(0, 2, "leader")
    follower = StateSpan(2, 3, "follower")
    first = palette.colours_of([leader])
    palette.colours_of([follower])
    both = palette.colours_of([leader, follower])
    assert first["leader"] == both["leader"] != both["follower"]
