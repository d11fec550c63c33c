"""Restarts in turn, cuts in one direction and faults of one kind of message, with the real network."""

import msgspec
import pytest

from simharness.simulator.engine.records import EventRecord, MutationRecord
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import MemorySink, engine_for
from simharness.simulator.scenario.faults.network import MessageDelay, MessageLoss, OneWayCut
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario_files.loader import loads

MS = 1_000_000
_THREE_PEERS = """
name = "x"
seed = 1
duration_ns = 1_000_000_000
[default_link]
latency_ns = {latency_ns}
occupancy = "wire"
[[peers]]
id = "a"
kind = "echo"
kind_config = {{ targets = ["b", "c"], answers = false }}
[[peers]]
id = "b"
kind = "echo"
kind_config = {{ targets = ["a", "c"], answers = false }}
[[peers]]
id = "c"
kind = "echo"
kind_config = {{ targets = ["a", "b"], answers = false }}
[[meshes]]
"""


def records(*mutations: Mutation, latency_ns: int = 30 * MS) -> list[tuple[int, str | None, dict[str, object]]]:
    """Run three echo peers for a second: each sends to the others in every tenth of it."""
    loaded = loads(_THREE_PEERS.format(latency_ns=latency_ns), Kinds())
    scenario = msgspec.structs.replace(loaded, mutations=mutations)
    sink = MemorySink()
    engine_for(scenario, Kinds(), sink).run()
    kept = [record for record in sink.records if isinstance(record, EventRecord | MutationRecord)]
    return [(record.virtual_time_ns, record.host_id, record.event) for record in kept]


def received(lines: list[tuple[int, str | None, dict[str, object]]], source: str, target: str) -> list[int]:
    """Return when one peer received messages of another."""
    return [
        at_ns
        for at_ns, host, event in lines
        if event["kind"] == "EchoReceived" and (event["from"], host) == (source, target)
    ]


def test_peers_restart_in_turn() -> None:
    """Each is killed when the one before has been back for a while."""
    lines = records(Restart(at_ns=200 * MS, peers=("a", "b"), down_ns=50 * MS, gap_ns=100 * MS))
    steps = [event["mutation"] for _, _, event in lines if event["kind"] == "Mutation"][1:]
    assert [(step["at_ns"] // MS, step["kind"], step["peer"]) for step in steps] == [  # type: ignore[index]
        (200, "peer_kill", "a"),
        (250, "peer_resurrect", "a"),
        (350, "peer_kill", "b"),
        (400, "peer_resurrect", "b"),
    ]


@pytest.mark.parametrize(("down_ms", "arrives"), [(1, True), (200, False)])
def test_a_message_in_flight_reaches_the_restarted_process(down_ms: int, arrives: bool) -> None:
    """What arrives while the peer is down is lost, and what arrives later is not."""
    latency_ns = 150 * MS
    sent_ns = [at_ns - latency_ns for at_ns in received(records(latency_ns=latency_ns), "a", "b")]
    killed_ns = sent_ns[3] // MS * MS + 10 * MS  # after the fourth message has left
    lines = records(Restart(at_ns=killed_ns, peers=("b",), down_ns=down_ms * MS), latency_ns=latency_ns)
    arrived = [at_ns - latency_ns for at_ns in received(lines, "a", "b")]
    assert (sent_ns[3] in arrived) is arrives


def test_a_cut_in_one_direction() -> None:
    """The other direction stays open."""
    lines = records(OneWayCut(at_ns=300 * MS, peers_a=("a",), peers_b=("b", "c")))
    assert max(received(lines, "a", "b")) < 300 * MS
    assert max(received(lines, "b", "a")) > 900 * MS
    assert max(received(lines, "b", "c")) > 900 * MS


def test_one_kind_of_message_is_lost_or_late() -> None:
    """Other kinds are not affected; a fault names a type tag, or the last part of one."""
    calm = received(records(), "a", "b")
    for kind in ("echo::Ping", "Ping"):
        lost = received(records(MessageLoss(at_ns=300 * MS, message_kind=kind, duration_ns=200 * MS)), "a", "b")
        assert lost == [at_ns for at_ns in calm if not 300 * MS <= at_ns - 30 * MS < 500 * MS]
    late = MessageDelay(at_ns=300 * MS, message_kind="Ping", delay_ns=40 * MS, duration_ns=200 * MS)
    moved = [at_ns + 40 * MS * (300 * MS <= at_ns - 30 * MS < 500 * MS) for at_ns in calm]
    assert received(records(late), "a", "b") == moved
    assert received(records(MessageLoss(at_ns=0, message_kind="Other", duration_ns=900 * MS)), "a", "b") == calm
