"""TCP between programs behaves as on a real network."""

import pytest
from msgspec.structs import replace

from simharness.processes.faults.sockets import ConnectionDrop, ConnectionReset, DnsDelay, DnsFailure
from simharness.search.faults.effects import Effects
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.run import simulate
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from tests.processes.running import LINK, MS, S, run, scenario_of
from tests.search.test_hits import hits_of

KILL = PeerKill(at_ns=S, peer="a")


@pytest.mark.slow
def test_reads_and_writes_are_short() -> None:
    """A message arrives in segments of real size, and a large one does not fit into the send buffer."""
    link = replace(LINK, jitter_stddev_ns=0)
    runs = [run("wire:short_reads_and_writes", peers=("a", "b"), link=link, seed=seed) for seed in range(8)]
    assert {ran.printed("a")[0] for ran in runs} == {"1448 1448 104", "536 536 536 536 536 320"}
    assert runs[0].printed("b") == ["3000", "46080"]


@pytest.mark.parametrize(
    ("args", "mutations", "printed"),
    [
        (["keepalive"], (KILL,), ["ETIMEDOUT 6"]),
        (["keepalive"], (KILL, PeerResurrect(at_ns=3 * S, peer="a")), ["ECONNRESET 4"]),
        (["keepalive"], (), []),
        (["keepalive", "user_timeout"], (KILL,), ["ETIMEDOUT 10"]),
        (["user_timeout", "send"], (KILL,), ["ETIMEDOUT 12"]),
        (["user_timeout"], (KILL,), []),
    ],
)
def test_a_silent_connection_ends(args: list[str], mutations: tuple[PeerKill, ...], printed: list[str]) -> None:
    """Keepalive and the user timeout notice a machine that is gone, and leave an idle one alone."""
    assert (
        run("wire:silent_server", peers=("a", "b"), args=args, mutations=mutations, seconds=60).printed("b") == printed
    )


HITS = [
    (
        "two_connections",
        ConnectionReset(at_ns=S, peer="b", connection=3),
        ["x ConnectionResetError", "x BrokenPipeError"],
    ),
    ("two_connections", ConnectionDrop(at_ns=S, peer="b", duration_ns=2 * S), ["TimeoutError x", "x x"]),
    ("lookups", DnsFailure(at_ns=S, peer="b", duration_ns=2 * S), ["True 0", "resolved 0"]),
    ("lookups", DnsDelay(at_ns=S, peer="b", delay_ns=3 * S, duration_ns=2 * S), ["resolved 3", "resolved 0"]),
]


@pytest.mark.parametrize(("program", "fault", "printed"), HITS)
def test_a_fault_hits_one_connection_or_lookup(program: str, fault: Mutation, printed: list[str]) -> None:
    """The other connection, the machine's own names and later calls work."""
    ran = run(f"wire:{program}", peers=("a", "b"), mutations=(fault,))
    assert (ran.printed("b"), ran.failures()) == (printed, [])
    assert ("reset" in ran.printed("a")) is isinstance(fault, ConnectionReset)


@pytest.mark.parametrize(("program", "fault"), [hit[:2] for hit in HITS])
def test_a_fault_counts_by_what_it_hits(program: str, fault: Mutation) -> None:
    """A program without connections and lookups does not notice it."""
    for entry, count in ((f"wire:{program}", 1), ("waiting:forever", 0)):
        records = simulate(scenario_of(entry, peers=("a", "b"), mutations=(fault,))).records
        seen = Effects()
        seen.complete([record for record in records if isinstance(record, EventRecord)], (fault,))
        assert fault.count_effects(seen) == count


def test_only_lookups_that_need_the_name_server_fail() -> None:
    """Trio resolves with `AI_NUMERICHOST` in its event loop, because that never waits."""
    ran = run("wire:other_lookups", peers=("a", "b"), mutations=(DnsFailure(at_ns=S, peer="b", duration_ns=2 * S),))
    assert ran.printed("b") == [
        *["Name or service not known"] * 2,
        *["resolved"] * 2,
        "Temporary failure in name resolution",
        "Host name lookup failure",
        "resolved",
    ]


@pytest.mark.parametrize(("at_ms", "duration_ms", "hits"), [(1_025, 3_000, 1), (500, 100, 0)])
def test_a_drop_hits_when_it_loses_a_packet(at_ms: int, duration_ms: int, hits: int) -> None:
    """It delays the data that an ended program has left, and does nothing to an idle connection."""
    drop = ConnectionDrop(at_ns=at_ms * MS, peer="b", duration_ns=duration_ms * MS)
    link = replace(LINK, latency_ns=10 * MS, jitter_stddev_ns=0)
    ran = run("wire:write_and_exit", peers=("a", "b"), link=link, mutations=(drop,))
    times = {event["kind"]: at_ns for at_ns, _, event in ran.events}
    assert (ran.printed("a"), len(ran.of("b", "ProgramSocketFault"))) == (["40000"], hits)
    assert times["ProgramEnded"] < 1_025 * MS
    assert (times["ProgramPrinted"] > 4 * S) == bool(hits)


def test_a_connection_fault_counts_for_its_own_peer() -> None:
    assert list(hits_of(ConnectionReset(peer="a", other="b")).by_target) == ["a"]
