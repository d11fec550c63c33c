"""The engine that notes causes writes the same run, and notes what happened to each message."""

import pytest

import simharness as sim
from simharness.simulator.engine.call_trace import CallTrace
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from tests.documents import ROOT


@pytest.mark.parametrize(
    "file", ["raft/forgotten_vote", "raft/leader_dies", "smoke/star", "battery/a_relay_conn_drop/brief"]
)
def test_the_trace_changes_no_record(file: str) -> None:
    """The digest is the same with and without it. Each cause comes before its effect."""
    scenario, trace = sim.load(ROOT / f"scenarios/{file}.toml"), CallTrace()
    assert (
        simulate(scenario, Kinds(), call_trace=trace, catch_abort=True).digest
        == simulate(scenario, Kinds(), catch_abort=True).digest
    )
    assert all(cause < number for number, call in enumerate(trace.calls) for cause in call.after)
    for message in trace.messages:
        assert message.sent_at_ns <= message.ended_at_ns
        assert not (message.lost and message.received_by is not None)
        if message.received_by is not None:
            call = trace.calls[message.received_by]
            assert (call.host, call.at_ns) == (message.target, message.ended_at_ns)
            assert message.sent_by in call.after
