"""What a page knows of a run."""

import simharness as sim
from simharness.report.story.run_report import FailedCheck, RunReport, calls_before
from simharness.simulator.engine.call_trace import HostCall
from simharness.simulator.scenario.checks import Event, Trace
from tests.documents import ROOT


def test_many_ways_to_the_same_call() -> None:
    """Each call counts once, although the number of ways to it doubles with each step."""
    names = ("a", "b")
    calls = [
        HostCall(name, at_ns, (2 * at_ns - 2, 2 * at_ns - 1) if at_ns else ()) for at_ns in range(500) for name in names
    ]
    shown = Event(0, 499, "a", "Failed", {"kind": "Failed"})
    view = RunReport(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), [shown]),
        calls=calls,
        messages=(),
        call_of={0: 998},
        failures=[FailedCheck("a0", "", 499, [shown])],
        end_ns=500,
        replay="",
    )
    found = calls_before(view)
    assert found == set(range(999))
