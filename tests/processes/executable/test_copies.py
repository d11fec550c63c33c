"""The cold run is the oracle for snapshots: a branch that gets its requests must give its replies."""

from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from simharness import fault
from simharness.processes.executable.tracer_process import NotCopied, TracerConnection, tracer
from simharness.processes.tracer.shared.client import TracerMessage
from simharness.processes.tracer.shared.protocol import Boot, Reply, Stop, Turn
from tests.documents import ROOT
from tests.processes.executable.support import python, run
from tests.processes.executable.test_probes import SCRIPT as PROBES
from tests.processes.running import MS, Ran, S

pytestmark = pytest.mark.slow
SCRIPT = str(ROOT / "tests/processes/apps/held_state.py")
PAUSE_NS = 1_500 * MS
"""The guests have built their state by then, and sleep."""


class ColdRun:
    """The messages of one run, with disks that the tracer has not seen yet."""

    def __init__(self, peers: Mapping[str, Mapping[str, Any]], **options: Any) -> None:
        self.exchanges: list[tuple[TracerMessage, Reply]] = []
        self.disks: dict[int, int] = {}
        exchange = TracerConnection.exchange

        def record(connection: TracerConnection, message: TracerMessage) -> Reply:
            reply = exchange(connection, message)
            if isinstance(message, Boot):
                for disk in (message.disk, message.volume_disk):
                    self.disks[disk] = self.disks.get(disk) or tracer().new_disk(self)
                message = replace(message, unused_disks=(), volume_disk=self.disks[message.volume_disk])
            if isinstance(message, Boot | Turn | Stop):
                message = replace(message, disk=self.disks[message.disk])
            self.exchanges.append((message, reply))
            return reply

        with patch.object(TracerConnection, "exchange", record):
            self.ran: Ran = run(peers, **options)

    def first_after(self, time_ns: int) -> int:
        """Return the index of the first request from a time on."""
        times_ns = [
            message.start.now_ns if isinstance(message, Turn) else message.now_ns if isinstance(message, Boot) else -1
            for message, _ in self.exchanges
        ]
        return next(index for index, now_ns in enumerate(times_ns) if now_ns >= time_ns)

    def repeat(self, connection: TracerConnection, start: int, end: int | None = None) -> None:
        for index, (message, reply) in list(enumerate(self.exchanges))[start:end]:
            assert connection.exchange(message) == reply, f"request {index}, in a branch from {start}"

    def check_branches(self, *starts: int, end_of_first: Callable[[int], int | None] = lambda _: None) -> list[str]:
        """Freeze before each of these requests, in a branch of the last snapshot. Return the reasons of the refusals.

        Each snapshot has two branches, because the first may spoil the second.
        """
        connection: TracerConnection = tracer()
        reasons, done = [], 0
        with ExitStack() as stack:
            stack.push(lambda error, *_: tracer().abandon() if error else None)  # it may still have the machines
            for start in starts:
                self.repeat(connection, done, done := start)
                snapshot = connection.freeze(self.disks.values())
                if isinstance(snapshot, NotCopied):
                    reasons.append(snapshot.reason)
                    continue
                stack.callback(snapshot.close)
                with closing(snapshot.branch()) as first:
                    self.repeat(first, start, end_of_first(start))
                connection = stack.enter_context(closing(snapshot.branch()))
            self.repeat(connection, done)
        return reasons


@pytest.fixture(scope="module")
def guests() -> Any:
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.syspath_prepend(ROOT / "tests/processes/apps")
        return __import__("held_state")


def holding(*names: str) -> ColdRun:
    cold = ColdRun({"a": python("-S", SCRIPT, *names)})
    assert [name for name in names if f"{name} has ended" not in cold.ran.printed()] == [], cold.ran.printed()
    return cold


def test_each_kind_of_state_is_copied(guests: Any) -> None:
    """The second snapshot is a copy of copies."""
    cold = holding(*guests.COPIED)
    assert cold.check_branches(*[cold.first_after(PAUSE_NS)] * 2) == []


def test_other_state_is_refused_by_name_and_stays_as_it_is(guests: Any) -> None:
    for name, (_, words) in guests.REFUSED.items():
        cold = holding(name)
        assert [words in reason for reason in cold.check_branches(cold.first_after(PAUSE_NS))] == [True], name


AT: dict[str, Any] = {"at_ns": PAUSE_NS, "peer": "a"}
BACK = fault.PeerResurrect(at_ns=4 * S, peer="a")


@pytest.mark.parametrize(
    "faults",
    [
        (fault.PeerKill(**AT), BACK),
        (fault.DiskCrash(**AT, nth=5, duration_ns=S),),
        (fault.DiskFull(**AT, duration_ns=S),),
        (fault.DiskSyncFailure(**AT, duration_ns=S), fault.PeerKill(at_ns=3 * S, peer="a"), BACK),
        (fault.PeerKill(**AT, keeps="nothing"), fault.DiskCorruption(**AT, duration_ns=S)),
        (fault.SlowDisk(**AT, delay_ns=S, duration_ns=2 * S), fault.PeerKill(at_ns=3 * S, peer="a"), BACK),
    ],
    ids=lambda faults: faults[0].kind,
)
def test_a_branch_has_the_unsynced_changes(faults: tuple[fault.Mutation, ...]) -> None:
    """The second snapshot comes after the fault. After a power cut, the machine is down then."""
    cold = ColdRun({"a": python("-S", SCRIPT, "unsynced_changes", power_loss=True)}, mutations=faults, seconds=6)
    assert cold.ran.of("a", "ProgramDataLost") or "ENOSPC" in "".join(cold.ran.printed())
    assert cold.check_branches(cold.first_after(PAUSE_NS), cold.first_after(2_500 * MS)) == []


def test_the_probes_go_on_in_copies() -> None:
    """They are frozen in the middle of whatever they do."""
    cold = ColdRun({"a": python("-S", PROBES, "system_probes")}, seconds=3_000)
    starts = range(1, len(cold.exchanges) - 1, 7)
    assert len(cold.check_branches(*starts, end_of_first=lambda start: start + 3)) < len(starts) // 4
