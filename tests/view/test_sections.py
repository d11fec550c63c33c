"""The parts of a page beside its picture."""

import simharness as sim
from simharness.model.checks import Event, Trace
from simharness.view.run_page import page
from simharness.view.run_story import Failure, RunView
from simharness.view.sampled_states import SampledStates
from simharness.view.window import Timeline
from tests.documents import ROOT

ALL = ("orchestrator", "stage-0", "stage-1", "stage-2")


def drawn(*only: str) -> str:
    """Return the page of a run in which every peer changes its mind about every other, and stage-2 fails for stage-1."""
    scenario = sim.load(ROOT / "scenarios/reproduction/gossip_flap.toml")
    line = Event(0, 5, "stage-2", "SwimTransition", {"kind": "SwimTransition", "peer": "stage-1", "to": "Suspect"})
    story = RunView(Trace(scenario, [line]), (), (), {}, [Failure("a0", "", 5, [line])], 10, "")
    views = {
        host: {
            at: {"view": {peer: state for peer in ALL if peer != host}} for at, state in ((0, "Alive"), (5, "Suspect"))
        }
        for host in ALL
    }
    timeline = Timeline(story, only)
    return page(timeline, timeline.around(None, None), SampledStates([0, 5], views, 10), {})


def test_beliefs_begin_with_the_pair_that_failed() -> None:
    """With chosen peers, there are only the rows of these."""
    rows = drawn().partition("Who believes what")[2]
    assert rows.index("stage-2 on stage-1") < rows.index("stage-0 on orchestrator")
    chosen = drawn("stage-0").partition("Who believes what")[2]
    assert "stage-0 on orchestrator" in chosen
    assert "stage-2 on stage-1" not in chosen


def test_links_can_be_the_cause() -> None:
    """The run has no mutation, but jitter, and `explain` tells that the failure needs it."""
    assert "simharness explain" in drawn()
