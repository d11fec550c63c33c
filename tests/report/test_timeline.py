"""The ranking of what can have influenced a failure."""

import simharness as sim
from simharness.report.story.influences import rank_influences
from simharness.report.story.run_report import FailedCheck, RunReport
from simharness.simulator.engine.call_trace import HostCall
from simharness.simulator.scenario.checks import Event, Trace
from tests.documents import ROOT


def test_rare_records_come_before_periodic_ones() -> None:
    """An election and an append that goes back are followed by 40 heartbeats, and named before all of them."""
    events = [{"kind": "Append", "index": index} for index in (1, 2, 3, 4, 2)]
    events += [
        {"kind": "ElectionStarted", "term": 2},
        *({"kind": "Heartbeat", "number": number} for number in range(40)),
    ]
    events.append({"kind": "Lost", "index": 3})
    lines = [Event(at, at, "a", str(event["kind"]), event) for at, event in enumerate(events)]
    view = RunReport(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), lines),
        calls=[HostCall("a", at, (at - 1,) if at else ()) for at in range(len(lines))],
        messages=(),
        call_of={at: at for at in range(len(lines))},
        failures=[FailedCheck("a0", "", lines[-1].at_ns, lines[-1:])],
        end_ns=len(lines),
        replay="",
    )
    ranked = rank_influences(view, (), lines)
    assert [each.record.at_ns for each in ranked[:6]] == [46, 5, 4, 45, 3, 44]
    assert [each.decreases for each in ranked[:5]] == [(), (), ("index fell from 4 to 2",), (), ()]
    assert len(ranked) == len(lines)


def test_sizes_and_durations_never_go_back() -> None:
    """They fall all the time, so only the term is worth a remark."""
    amounts = ("payload_bytes", "item_count", "size", "budget_ticks")
    lines = [Event(at, at, "a", "Got", {"kind": "Got", **dict.fromkeys((*amounts, "term"), 9 - at)}) for at in range(2)]
    view = RunReport(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), lines),
        calls=[HostCall("a", 0, ()), HostCall("a", 1, (0,))],
        messages=(),
        call_of={0: 0, 1: 1},
        failures=[FailedCheck("a0", "", 1, lines[-1:])],
        end_ns=2,
        replay="",
    )
    assert rank_influences(view, (), lines)[0].decreases == ("term fell from 9 to 8",)
