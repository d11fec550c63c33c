"""The strips of states in the lanes: declared by a kind, or found among the events."""

from typing import Any

import simharness as sim
from simharness.model.checks import Event, Trace
from simharness.registry import Kinds
from simharness.view.event_states import states_of
from simharness.view.run_story import RunView
from simharness.view.sampled_states import SampledStates
from tests.documents import ROOT


def strips(scenario: str, *events: tuple[str | None, dict[str, Any]]) -> dict[str, list[tuple[int, int, str]]]:
    """Return the states of a run that recorded an event each nanosecond."""
    lines = [Event(at, at, host, event["kind"], event) for at, (host, event) in enumerate(events)]
    story = RunView(Trace(sim.load(ROOT / scenario), lines), (), (), {}, (), len(lines), "")
    return {peer: [*map(tuple, spans)] for peer, spans in states_of(story, Kinds(), SampledStates([], {}, 0)).items()}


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
