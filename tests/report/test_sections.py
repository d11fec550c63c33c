"""The parts of a page beside its picture."""

import re

import simharness as sim
from simharness.report.html.run_page import render_page
from simharness.report.story.failure_history import History
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.run_story import Story
from simharness.report.story.states import SampledStates, beliefs_of
from simharness.simulator.scenario.checks import Event, Trace
from tests.documents import ROOT

ALL = ("orchestrator", "stage-0", "stage-1", "stage-2")


def drawn(*only: str) -> str:
    """Return the page of a run in which every peer changes its mind about every other, and stage-2 fails for stage-1."""
    scenario = sim.load(ROOT / "scenarios/reproduction/gossip_flap.toml")
    line = Event(0, 5, "stage-2", "SwimTransition", {"kind": "SwimTransition", "peer": "stage-1", "to": "Suspect"})
    view = RunReport(Trace(scenario, [line]), (), (), {}, [FailedCheck("a0", "", 5, [line])], 10, "")
    views = {
        host: {
            at: {"view": {peer: state for peer in ALL if peer != host}} for at, state in ((0, "Alive"), (5, "Suspect"))
        }
        for host in ALL
    }
    story = Story(view, only)
    return render_page(story, story.timeline.around(None, None), SampledStates([0, 5], views, 10), {}, History())


def test_beliefs_begin_with_the_pair_that_failed() -> None:
    """With chosen peers, there are only the rows of these."""
    rows = drawn().partition("Who believes what")[2]
    assert rows.index("stage-2 on stage-1") < rows.index("stage-0 on orchestrator")
    chosen = drawn("stage-0").partition("Who believes what")[2]
    assert "stage-0 on orchestrator" in chosen
    assert "stage-2 on stage-1" not in chosen


def test_beliefs_come_first_and_need_no_snapshots() -> None:
    """Events give the views, and a kill of the observer ends them. A `to` that names a peer is not a state."""
    scenario = sim.load(ROOT / "scenarios/raft/healthy.toml")
    reports = [("b", "Alive"), ("b", "Suspect"), ("c", "a"), ("c", "b")]
    events = [
        Event(at, at, "a", "SwimTransition", {"kind": "SwimTransition", "peer": peer, "to": to})
        for at, (peer, to) in enumerate(reports)
    ]
    kill = {"kind": "peer_kill", "at_ns": 4, "peer": "a"}
    events.append(Event(4, 4, None, "Mutation", {"kind": "Mutation", "mutation": kill}))
    run = RunReport(Trace(scenario, events), (), (), {}, [], 10, "")
    samples = SampledStates([], {}, 10)
    assert beliefs_of(run, samples, [("a", "b"), ("a", "c")]) == [("a on b", [(0, 1, "Alive"), (1, 4, "Suspect")])]
    story = Story(run)
    page = render_page(story, story.timeline.around(None, None), samples, {}, History())
    assert page.index("Who believes what") < page.index("a on b") < page.index("What broke")


def test_links_can_be_the_cause() -> None:
    """The run has no mutation, but jitter, and `explain` tells that the failure needs it."""
    assert "simharness explain" in drawn()


def operations_section(*fields: dict[str, object]) -> str:
    """Return the section on the operations of a client, whose first event is the evidence of a failure."""
    scenario = sim.load(ROOT / "scenarios/raft/healthy.toml")
    events = [Event(at, at, "a", "Operation", {"kind": "Operation"} | event) for at, event in enumerate(fields)]
    story = Story(RunReport(Trace(scenario, events), (), (), {}, [FailedCheck("a0", "", 0, events[:1])], 10, ""))
    page = render_page(story, story.timeline.around(None, None), SampledStates([], {}, 10), {}, History())
    return page.partition("<h2>Timeline")[2]


def test_operations_are_bars() -> None:
    """One that the evidence names is marked, and one without an end is dashed. Malformed events give a sentence."""
    invoke = {"type": "invoke", "call": "<write>", "argument": 1}
    section = operations_section(invoke | {"id": 1}, invoke | {"id": 2}, {"type": "ok", "id": 1})
    assert "marks the operations that prove the failure" in section
    marked, unfinished = re.findall(r"<rect [^>]*stroke=.*?/>", section.partition("The whole run")[0])
    assert ('stroke="#c0001a"' in marked, "dasharray" in marked) == (True, False)
    assert ('stroke="#c0001a"' in unfinished, "dasharray" in unfinished) == (False, True)
    assert "&lt;write&gt;" in section
    assert "ends, but it has not started" in operations_section({"type": "ok", "id": 1})
