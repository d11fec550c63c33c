"""The disk of a host: one a peer and run, without power from a kill on."""

from collections.abc import Sequence
from typing import Any

import pytest

from simharness.simulator.disk.crash import CrashDisk
from simharness.simulator.disk.interface import PAGE_BYTES, DiskFullError, SyncFailedError, append, write_atomically
from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.host import Action, RecordEvent
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import EngineAbort
from tests.simulator.engine.scripted import MS, ConstantNetwork, Log, ScriptedHost, ScriptedKind, scenario


def journal(host: Any, now_ns: int) -> Sequence[Action]:
    """Note every tick in a journal that is synced at every second one; record what is there, and the instance."""
    append(host.disk, "journal", f"{host.instance}{host.ticks} ".encode())
    if host.ticks % 2 == 0:
        host.disk.sync("journal")
        host.disk.sync_dir()
    held = host.disk.read("journal").decode()
    return (RecordEvent({"kind": "held", "journal": held, "epoch": host.disk.epoch}),)


def run(*mutations: Mutation, ids: str = "ab", tick: Any = journal) -> tuple[Log, dict[str, CrashDisk]]:
    script, log = scenario(*ids, mutations=mutations, duration_ns=80 * MS), Log()
    disks = {peer_id: CrashDisk() for peer_id in ids}
    kinds = {"scripted": ScriptedKind(tick)}
    Engine(script, network=ConstantNetwork(), kinds=kinds, disks=disks, sink=log).run()
    return log, disks


def held(log: Log, host_id: str = "a") -> list[str]:
    """Return what one host's journal held at each of its ticks, with the epoch."""
    return [f"{e['journal']}{e['epoch']}" for _, host, _, e in log.lines() if host == host_id and e["kind"] == "held"]


@pytest.mark.parametrize("preserve_state", [False, True])
def test_a_kill_loses_what_was_not_synced(preserve_state: bool) -> None:
    """Whether the instance survives or not, its disk does, with what was synced and nothing else."""
    kill, back = (
        PeerKill(at_ns=35 * MS, peer="a"),
        PeerResurrect(at_ns=40 * MS, peer="a", preserve_state=preserve_state),
    )
    log, disks = run(kill, back)
    after = [entry for entry in held(log) if entry.endswith("1")]
    before = [entry for entry in held(log) if entry.endswith("0")]
    assert before[:3] == ["01 0", "01 02 0", "01 02 03 0"]
    ticks = len(before)
    assert ticks in (3, 4)
    synced = "01 02 " if ticks == 3 else "01 02 03 04 "
    assert after[0] == (f"{synced}0{ticks + 1} 1" if preserve_state else f"{synced}11 1")
    assert (disks["a"].epoch, disks["b"].epoch) == (1, 0)


@pytest.mark.parametrize(("keeps", "files"), [(None, {}), ("nothing", {}), ("names", {"f": b""})])
def test_a_kill_can_keep_names_without_their_data(keeps: Any, files: dict[str, bytes]) -> None:
    _, disks = run(
        PeerKill(at_ns=35 * MS, peer="a", keeps=keeps), tick=lambda host, _: host.disk.write("f", b"x") or ()
    )
    assert disks["a"].contents() == files


@pytest.mark.parametrize(
    ("fields", "file", "content"),
    [
        ({}, "a", b"0234\0\0"),
        ({"file": 3, "position_ppm": 1_000_000}, "c", b"5679"),
        ({"position_ppm": 500_000, "truncates": True}, "a", b"12"),
    ],
)
def test_a_corruption_damages_one_file_that_holds_data(fields: dict[str, Any], file: str, content: bytes) -> None:
    files = {"a": b"1234\0\0", "b": b"\0", "c": b"5678"}

    def store(host: Any, _now_ns: int) -> Sequence[Action]:
        for name in files if host.instance == 0 else ():
            write_atomically(host.disk, name, files[name])
        return ()

    log, disks = run(DiskCorruption(at_ns=35 * MS, peer="a", duration_ns=10 * MS, **fields), tick=store)
    assert (disks["a"].contents(), disks["b"].contents()) == (files | {file: content}, files)
    assert [event["file"] for _, event in log.of_kind("FileCorrupted")] == [file]


def test_disks_are_apart() -> None:
    """Each host has its own, and a kill of one leaves the other alone."""
    alone, _ = run()
    other, _ = run(PeerKill(at_ns=35 * MS, peer="a"))
    assert held(other, "b") == held(alone, "b")
    assert len(held(other)) < len(held(alone))


def test_a_second_kill_cuts_no_power() -> None:
    """A kill of a dead peer is a record only, and a resurrection cuts nothing."""
    mutations = (
        PeerKill(at_ns=35 * MS, peer="a"),
        PeerKill(at_ns=36 * MS, peer="a"),
        PeerResurrect(at_ns=40 * MS, peer="a"),
    )
    _, disks = run(*mutations)
    assert disks["a"].epoch == 1


def test_an_uncaught_disk_error_aborts_the_run() -> None:
    """A host that does not catch an error of its disk is named; it is no failure to write the bundle."""

    def careless(host: Any, now_ns: int) -> Sequence[Action]:
        write_atomically(host.disk, "a", b"")
        host.disk.read("b")
        return ()

    with pytest.raises(EngineAbort, match=r"host-raised: host a .*NoSuchNameError: b does not exist"):
        run(ids="a", tick=careless)


@pytest.mark.parametrize(
    ("nth", "kept_ppm", "lengths"),
    [(1, 0, (0, 0)), (2, 0, (0, 0)), (2, 500_000, (4, 0)), (3, 0, (8, 0)), (4, 1_000_000, (8, 8)), (5, 0, (0, 0))],
)
def test_a_crash_between_two_changes_of_a_disk(nth: int, kept_ppm: int, lengths: tuple[int, int]) -> None:
    """What was synced before is there, a torn write in part, and nothing after; the call has no other effect."""

    def tick(host: Any, now_ns: int) -> Sequence[Action]:
        if host.instance:
            return ()
        if host.ticks == 1:
            write_atomically(host.disk, "one", b"")
            write_atomically(host.disk, "two", b"")
            return ()
        for name in ("one", "two"):
            host.disk.write(name, b"12345678", append=True)
            host.disk.sync(name)
        return (RecordEvent({"kind": "stored"}),)

    fault = DiskCrash(at_ns=12 * MS, peer="a", nth=nth, duration_ns=20 * MS, kept_ppm=kept_ppm)
    log, disks = run(fault, ids="a", tick=tick)
    stored = [at_ns for at_ns, _ in log.of_kind("stored")]
    crashed = [at_ns for at_ns, event in log.of_kind("DiskFault")]
    assert len(crashed) == 1
    assert disks["a"].epoch == 1
    assert [event["mutation"]["kind"] for _, event in log.of_kind("Mutation")] == [
        "disk_crash",
        "peer_kill",
        "peer_resurrect",
    ]
    assert crashed[0] not in stored
    before = 8 * len(stored)
    assert (len(disks["a"].read("one")) - before, len(disks["a"].read("two")) - before) == lengths


def test_a_full_disk_refuses_writes_and_crashes_a_careless_host() -> None:
    """A host that catches the error goes on; one that does not restarts when there is room again."""
    full = DiskFull(at_ns=25 * MS, peer="a", duration_ns=20 * MS)
    log, disks = run(full)
    assert disks["a"].epoch == 1
    assert [(at_ns, event["mutation"]["kind"]) for at_ns, event in log.of_kind("Mutation")][2] == (
        45 * MS,
        "peer_resurrect",
    )

    def careful(host: Any, now_ns: int) -> Sequence[Action]:
        try:
            return journal(host, now_ns)
        except DiskFullError as error:
            return (RecordEvent({"kind": "full", "text": str(error)}),)

    log, disks = run(full, tick=careful)
    assert disks["a"].epoch == 0
    assert {event["text"] for _, event in log.of_kind("full")} == {"[Errno 28] No space left on device"}
    assert all(25 * MS <= at_ns < 45 * MS for at_ns, _ in log.of_kind("full"))


@pytest.mark.parametrize(
    ("then", "durable"),
    [
        (lambda disk: None, b"old" + bytes(PAGE_BYTES)),
        (lambda disk: append(disk, "f", b"!"), b"old" + bytes(PAGE_BYTES - 3) + b"xxx!"),
        (lambda disk: disk.write("f", b"new"), b"new"),
    ],
    ids=["retry", "append", "rewrite"],
)
def test_a_failed_sync_drops_pages_until_they_are_written_again(then: Any, durable: bytes) -> None:
    """The data stays readable, and the next sync succeeds, as on Linux."""

    def tick(host: Any, now_ns: int) -> Sequence[Action]:
        if host.ticks == 1:
            write_atomically(host.disk, "f", b"old")
        elif host.ticks == 3:
            append(host.disk, "f", b"x" * PAGE_BYTES)
            with pytest.raises(SyncFailedError):
                host.disk.sync("f")
            assert host.disk.read("f") == b"old" + b"x" * PAGE_BYTES
        elif host.ticks == 5:
            then(host.disk)
            host.disk.sync("f")
        return ()

    failure = DiskSyncFailure(at_ns=15 * MS, peer="a", duration_ns=20 * MS)
    _, disks = run(failure, PeerKill(at_ns=70 * MS, peer="a"), ids="a", tick=tick)
    assert disks["a"].read("f") == durable


def test_a_failed_sync_crashes_a_careless_host() -> None:
    """It restarts when the fault ends."""
    log, _ = run(DiskSyncFailure(at_ns=25 * MS, peer="a", duration_ns=20 * MS))
    assert [event["reason"] for _, event in log.of_kind("DiskFault")] == ["sync_failed"]
    assert log.of_kind("Mutation")[-1][0] == 45 * MS


def test_a_full_disk_in_close_is_not_a_broken_contract(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ScriptedHost, "close", lambda host: append(host.disk, "journal", b"end"), raising=False)
    with pytest.raises(EngineAbort, match="DiskFullError") as caught:
        run(DiskFull(at_ns=0, peer="a", duration_ns=100 * MS), tick=lambda *_: ())
    assert caught.value.rule == "host-raised"
