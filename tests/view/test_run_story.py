"""What led to a failure: the calls before it."""

import simharness as sim
from simharness.model.call_trace import Call
from simharness.model.checks import Event, Trace
from simharness.view.run_story import Failure, RunView, calls_before
from tests.documents import ROOT


def test_many_ways_to_the_same_call() -> None:
    """Each call counts once, although the number of ways to it doubles with each step."""
    names = ("a", "b")
    calls = [
        Call(name, at_ns, (2 * at_ns - 2, 2 * at_ns - 1) if at_ns else ()) for at_ns in range(500) for name in names
    ]
    shown = Event(0, 499, "a", "Failed", {"kind": "Failed"})
    story = RunView(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), [shown]),
        calls=calls,
        messages=(),
        call_of={0: 998},
        failures=[Failure("a0", "", 499, [shown])],
        end_ns=500,
        replay="",
    )
    found = calls_before(story)
    assert found == set(range(999))
