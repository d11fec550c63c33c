"""What the page lists of a run that failed."""

from msgspec.structs import replace

import simharness as sim
from simharness.report.story.failure_history import HistoryRow, Section, section_lines
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.report.story.run_story import Story, peer_names
from simharness.report.story.states import SampledStates
from simharness.simulator.engine.call_trace import HostCall
from simharness.simulator.scenario.checks import Event, Trace
from tests.documents import ROOT


def test_a_drop_at_another_server_is_listed() -> None:
    """Server b drops the order. That did not lead to the answer of a, but it is why nothing was shipped."""
    said = [
        ("a", {"kind": "Ordered", "order": "a-7"}),
        ("b", {"kind": "Dropped", "order": "a-7"}),
        ("b", {"kind": "Dropped", "order": "a-6"}),
        ("a", {"kind": "Answered", "order": "a-7"}),
    ]
    lines = [Event(at, at, host, event["kind"], event) for at, (host, event) in enumerate(said)]
    view = RunReport(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), lines),
        calls=[HostCall(host, at, (0,) if at == 3 else ()) for at, (host, _) in enumerate(said)],
        messages=(),
        call_of={at: at for at in range(len(lines))},
        failures=[FailedCheck("a0", "", 3, lines[-1:])],
        end_ns=len(lines),
        replay="",
    )
    rows = Story(view).history(SampledStates([], {}, 0), view.failures[0]).rows
    assert [row.text for row in rows] == ["Ordered order=a-7", "Dropped order=a-7", "Answered order=a-7"]


def test_rare_events_are_listed_among_many_later_ones() -> None:
    """The later events have so many different words that the last one of each would fill the list."""
    said = [{"kind": "Elected", "term": 1}, {"kind": "Elected", "term": 2}]
    said += [{"kind": "Wrote", "key": "k" * length} for length in range(1, 60)]
    lines = [Event(at, at, "a", event["kind"], event) for at, event in enumerate(said)]
    view = RunReport(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), lines),
        calls=[HostCall("a", at, (at - 1,) if at else ()) for at in range(len(lines))],
        messages=(),
        call_of={at: at for at in range(len(lines))},
        failures=[FailedCheck("a0", "", len(lines) - 1, lines[-1:])],
        end_ns=len(lines),
        replay="",
    )
    rows, left_out, *_ = Story(view).history(SampledStates([], {}, 0), view.failures[0])
    assert [row.text for row in rows[:2]] == ["Elected term=1", "Elected term=2"]
    assert left_out == len(said) - len(rows) > 0


def test_peers_are_named_after_their_kind() -> None:
    """Only where that tells them apart."""
    scenario = sim.load(ROOT / "scenarios/raft/healthy.toml")
    kinds = {"a": "shop:SERVER", "b": "shop:CLIENT", "client2": "shop:CLIENT"}
    peers = tuple(replace(scenario.peers[0], id=peer, kind=kind) for peer, kind in kinds.items())
    assert list(peer_names(replace(scenario, peers=peers)).values()) == ["server a", "client b", "client2"]
    assert list(peer_names(replace(scenario, peers=peers[1:])).values()) == ["b", "client2"]


def test_a_brief_section_drops_whole_rows_and_cuts_no_fault():
    lost = "back up, " + "term 3 -> 0, " * 9 + "data.x 501 -> null"
    rows = [HistoryRow(0, 0, "a", lost), *(HistoryRow(rank, 0, "b", "paused", rank=rank) for rank in range(1, 9))]
    lines = section_lines(Section("faults", rows), 5)
    assert " ".join(" ".join(lines).split()) == f"faults: 0.000 s a: {lost} 0.000 s b: paused (and 7 more)"
