"""The cache between the engine and the tracer, against a tracer that only hashes its messages."""

import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.processes.disk.disk_calls import FileChange
from simharness.processes.executable.run_cache import MAX_SNAPSHOTS, MAX_STARTS, MIN_CALLS, ReplyDiffersError, begin_run
from simharness.processes.executable.tracer_process import NotCopied
from simharness.processes.shared.process_protocol import DisconnectedError, TurnEnd, TurnStart
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage
from simharness.processes.tracer.shared.protocol import AskPaths, Boot, DiskAnswer, Image, Reply, Stop, Template, Turn
from simharness.simulator.disk.interface import DiskFullError
from simharness.support.run_context.process_snapshots import (
    ProcessSnapshotUse,
    drop_snapshots,
    mark_startup_done,
    using_snapshots,
)

END_START: Final = "end of the start"
Step = tuple[int, int] | str
"""A disk with what happens to its machine, or `END_START`."""
RESTART, WRITE, FAILED_WRITE, FORK = 0, 1, 2, 3
"""Each other number is a plain turn. After `FORK`, the machine cannot be copied until its next turn."""
START: Final[list[Step]] = [(0, 9), (1, 9), (0, WRITE), END_START]


class Switch:
    def __init__(self) -> None:
        self.alive = True

    def __call__(self) -> None:
        self.alive = False


class FakeTracer(TracerClient):
    """The state of a disk is a hash of all that its machines have got."""

    def __init__(self, root: "FakeTracer | None" = None) -> None:
        self.root, self.stop = root or self, Switch()
        self.states: dict[int, int] = {}
        self.machines: dict[int, int] = {}
        """The latest input of each."""
        self.asking: int | None = None
        self.parent: FakeSnapshot | None = None
        # Those below are used of the root only.
        self.unused_disks: list[int] = []
        self.numbers, self.counts = count(100), Counter[str]()
        self.snapshots: list[FakeSnapshot] = []
        self.branches: list[FakeTracer] = []
        self.paths: tuple[str, ...] = ()
        self.noise = 0

    def new_disk(self, _owner: object) -> int:
        return next(self.numbers)

    def take_unused_disks(self) -> tuple[int, ...]:
        unused, self.unused_disks = self.unused_disks, []
        return tuple(unused)

    def abandon(self) -> None:
        self.stop()

    def exchange(self, message: TracerMessage) -> Reply:
        assert self.stop.alive
        assert self.parent is None or self.parent.is_open
        assert isinstance(message, DiskAnswer) == (self.asking is not None)
        match message:
            case AskPaths():
                return Reply(real_paths=self.root.paths)
            case Stop(disk):
                del self.machines[disk]
                return Reply()
            case Boot(disk):
                assert disk not in self.machines
                for unused in message.unused_disks:
                    assert unused not in self.machines
                    self.states.pop(unused, None)
                self.machines[disk] = RESTART
                return self._mix(disk, "boot")
            case Turn(disk, start, asks):
                assert disk in self.machines
                self.root.counts["turns"] += 1
                self.machines[disk], self.asking = start.now_ns, disk if asks else None
                reply = self._mix(disk, start.now_ns)
                return (
                    Reply(disk_change=FileChange("write", "f", is_scheduled=True, is_temporary=False))
                    if asks
                    else reply
                )
        assert self.asking is not None
        disk, self.asking = self.asking, None
        return self._mix(disk, message)

    def _mix(self, disk: int, value: object) -> Reply:
        state = self.states[disk] = zlib.crc32(repr((value, self.root.noise)).encode(), self.states.get(disk, 0))
        return Reply(TurnEnd([], [{"state": state}], None, calls=MIN_CALLS // 2))

    def freeze(self, disks: Iterable[int]) -> "FakeSnapshot | NotCopied":
        assert self.asking is None
        disks = list(disks)
        if any(self.machines.get(disk) == FORK for disk in disks):
            return NotCopied("a zombie")
        machines = {disk: self.machines.pop(disk) for disk in disks if disk in self.machines}
        self.root.snapshots.append(FakeSnapshot(self, {disk: self.states.pop(disk) for disk in disks}, machines))
        return self.root.snapshots[-1]


class FakeSnapshot:
    def __init__(self, maker: FakeTracer, states: dict[int, int], machines: dict[int, int]) -> None:
        self.root, self.parent, self.states, self.machines = maker.root, maker.parent, states, machines
        self.is_closed = False

    @property
    def is_open(self) -> bool:
        return not self.is_closed and (self.parent is None or self.parent.is_open)

    def branch(self) -> FakeTracer:
        if not self.is_open:
            raise DisconnectedError
        assert not any(branch.stop.alive for branch in self.root.branches)
        self.root.branches.append(branch := FakeTracer(self.root))
        branch.parent, branch.states, branch.machines = self, dict(self.states), dict(self.machines)
        return branch

    def close(self) -> None:
        self.is_closed = True


@pytest.fixture(autouse=True)
def _empty_cache() -> Iterator[None]:
    yield
    drop_snapshots()


def refuse(_change: FileChange) -> None:
    raise DiskFullError


def run(
    root: Any, steps: Sequence[Step], *, is_on: bool = True, project: str = "/none"
) -> tuple[list[bytes], ProcessSnapshotUse]:
    """Return what the engine sees in a run: each reply, and each question."""
    seen: list[Any] = []
    template, running = Template((), (), project=(project,)), list[int]()
    with using_snapshots() as use:
        connection = begin_run(root, use if is_on else None)
        try:
            for step in steps:
                if isinstance(step, str):
                    mark_startup_done()
                    continue
                disk, what = step
                if what == RESTART and disk in running:
                    seen.append(connection.ask(Stop(disk)))
                    running.remove(disk)
                if disk not in running:
                    seen.append(connection.ask(Boot(disk, Image((), ""), (), template, "", (), "", (), {}, 0, 0, 0)))
                    running.append(disk)
                decide = {WRITE: seen.append, FAILED_WRITE: refuse}.get(what)
                turn = TurnStart(WRITE if decide else what, 0)  # the two writes differ only in the answer
                seen.append(connection.ask(Turn(disk, turn, decide is not None), decide))
            seen += [connection.ask(Stop(disk)) for disk in running]
        finally:
            connection.close()
    return [msgspec.msgpack.encode(item) for item in seen], use


def turns_of(root: FakeTracer, steps: Sequence[Step], **options: Any) -> int:
    """Check a run against the cold one, and return how many turns the tracer has run for it."""
    before = root.counts["turns"]
    assert run(root, steps, **options)[0] == run(FakeTracer(), steps, is_on=False)[0]
    return root.counts["turns"] - before


STEPS: Final = st.lists(st.tuples(st.integers(0, 1), st.integers(0, 5)) | st.just(END_START), max_size=12)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 20), st.integers(0, 30), STEPS), max_size=20))
def test_any_sequence_of_runs_gets_the_replies_of_cold_runs(edits: list[tuple[int, int, list[Step]]]) -> None:
    """Each run keeps a prefix of an earlier one. No machine and no branch is left, and snapshots are bounded."""
    root, runs = FakeTracer(), [list[Step]()]
    for earlier, kept, more in edits:
        runs.append([*runs[earlier % len(runs)][:kept], *more])
        turns_of(root, runs[-1])
        assert not root.machines
        assert not any(branch.stop.alive for branch in root.branches)
    drop_snapshots()
    assert not any(snapshot.is_open for snapshot in root.snapshots)


def test_a_start_runs_once() -> None:
    root = FakeTracer()
    assert [turns_of(root, [*START, (0, 10 + example)]) for example in range(3)] == [4, 1, 1]
    assert run(root, [*START, (1, 5)])[1].is_reused
    assert turns_of(root, [*START, (0, 10)], is_on=False) == 4


def test_runs_share_what_precedes_their_first_fault() -> None:
    """The second run shows where they depart, also if that is an answer in the middle of a turn."""
    root, work = FakeTracer(), [(1, 7)] * 5
    faults: list[Step] = [(0, WRITE), (0, FAILED_WRITE), (0, RESTART), (1, RESTART)]
    assert [turns_of(root, [*START, *work, fault]) for fault in faults] == [9, 6, 1, 1]


def test_the_least_recently_used_snapshots_end() -> None:
    root = FakeTracer()
    for example in range(10, 40):
        turns_of(root, [(0, example), END_START, (0, 4)])
        for end in (5, 6):
            assert turns_of(root, [*START, *[(1, example)] * 3, (0, end)]) == (7 if (example, end) == (10, 5) else 4)
    assert sum(snapshot.is_open for snapshot in root.snapshots) == MAX_STARTS + MAX_SNAPSHOTS


def test_after_a_refusal_an_earlier_turn_is_frozen() -> None:
    root, start = FakeTracer(), list[Step]([*[(0, 9)] * 20, (0, FORK), END_START])
    assert run(root, [*start, (0, 10)])[1].not_copied == "a zombie"
    assert [turns_of(root, [*start, (0, example)]) for example in (11, 12, 13)] == [22, 9, 9]


def test_a_catch_up_that_differs_is_an_error() -> None:
    root = FakeTracer()
    run(root, [*START, (0, 5), (0, 6)])
    root.noise = 1
    with pytest.raises(ReplyDiffersError, match="state"):
        run(root, [*START, (0, 5), (0, 7)])
    assert not any(snapshot.is_open for snapshot in root.snapshots)


def test_runs_are_cold_after_a_snapshot_has_died() -> None:
    root = FakeTracer()
    run(root, [*START, (0, 5)])
    root.snapshots[0].close()
    assert turns_of(root, [*START, (0, 6)]) == 4
    assert "have ended" in run(root, [*START, (0, 7)])[1].not_copied


def test_a_run_is_cold_while_another_has_the_cache() -> None:
    root: Any = FakeTracer()
    run(root, [*START, (0, 5)])
    other = begin_run(root, ProcessSnapshotUse())
    assert turns_of(root, [*START, (0, 6)]) == 4
    other.close()
    assert turns_of(root, [*START, (0, 6)]) == 1


def test_an_edit_of_a_file_that_a_run_has_read_empties_the_cache(tmp_path: Path) -> None:
    root, file = FakeTracer(), tmp_path / "app.py"
    file.write_text("old")
    root.paths = (str(file),)
    assert [turns_of(root, [*START, (0, end)], project=str(tmp_path)) for end in (5, 6)] == [4, 1]
    file.write_text("newer")
    assert turns_of(root, [*START, (0, 7)], project=str(tmp_path)) == 4
