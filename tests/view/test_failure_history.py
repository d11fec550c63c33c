"""What the page lists of a run that failed."""

import simharness as sim
from simharness.model.call_trace import Call
from simharness.model.checks import Event, Trace
from simharness.view.failure_history import failure_history
from simharness.view.run_view import FailedCheck, RunView
from simharness.view.states import SampledStates
from simharness.view.timeline import Timeline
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
    view = RunView(
        trace=Trace(sim.load(ROOT / "scenarios/raft/healthy.toml"), lines),
        calls=[Call(host, at, (0,) if at == 3 else ()) for at, (host, _) in enumerate(said)],
        messages=(),
        call_of={at: at for at in range(len(lines))},
        failures=[FailedCheck("a0", "", 3, lines[-1:])],
        end_ns=len(lines),
        replay="",
    )
    rows = failure_history(Timeline(view), SampledStates([], {}, 0), view.failures[0])
    assert [row.text for row in rows] == ["Ordered order=a-7", "Dropped order=a-7", "Answered order=a-7"]
