"""A node executes commands, and `ViewsAreTrue` follows them."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.network import Partition
from simharness.systems.swim.assertions.true_views import ViewsAreTrue
from simharness.systems.swim.strategies import swim_cluster
from simharness.systems.swim.stray_messages import STRAY_MESSAGES

AT_NS, END_MS = 100 * sim.NS_PER_MS, 1_900
COMMANDS = {"register": {"name": "db"}, "unregister": {"name": "a"}, "set_metadata": {"node_name": "x"}, "leave": None}


def run(*script: sim.fault.Mutation) -> sim.Run:
    cluster = swim_cluster(
        {"peers": 3, "latency_ms": 5},
        duration_ms=END_MS,
        interval_ms=200,
        timeout_ms=2_000,  # no suspicion begins in this time
        suspicion_ms=5_000,
        own=lambda peer: {"names": [peer]},
        script=script,
        snapshots_ms=(END_MS,),
    )
    return sim.simulate(replace(cluster, assertions=(ViewsAreTrue(at_ns=END_MS * sim.NS_PER_MS),)))


@pytest.mark.parametrize("call", COMMANDS)
def test_views_are_true_only_if_the_operation_spreads(call: str) -> None:
    command = GiveCommand(at_ns=10 * AT_NS, peer="a", call=call, argument=COMMANDS[call])
    cut = Partition(at_ns=9 * AT_NS, peers_a=("a",), peers_b=("b", "c"))
    outcomes = [run(*script).verdicts[0].outcome for script in ((command,), (cut,), (cut, command))]
    assert outcomes == ["Pass", "Pass", "Fail"]


@pytest.mark.parametrize("which", STRAY_MESSAGES)
def test_a_malformed_message_is_reported(which: str) -> None:
    tag, payload = STRAY_MESSAGES[which]
    result = run(GiveCommand(at_ns=AT_NS, peer="b", call="receive", key=tag, argument=payload))
    assert len(result.trace.of_kind("Error")) == (which != "late_tombstone")
    assert result.verdicts[0].outcome == "Pass"


@pytest.mark.parametrize(
    ("call", "argument"), [("fly", None), ("register", "db"), ("register", {"name": ""}), ("receive", "{}")]
)
def test_a_wrong_command_aborts_the_run(call: str, argument: object) -> None:
    with pytest.raises(sim.errors.EngineAbort, match=call):
        run(GiveCommand(at_ns=AT_NS, peer="a", call=call, argument=argument))
