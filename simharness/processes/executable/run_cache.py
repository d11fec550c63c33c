"""Skip the part of a run that an earlier run has already executed.

A search runs many examples from time 0, and most begin alike, with the *start* of all services.
The tracer, which runs the processes, is deterministic: its state depends only on the messages that
it has received. So we keep *records* of earlier runs, as lists of *steps* (a message and its reply),
and *snapshots* of the processes at some steps.

While a run's messages match a record, it gets the recorded replies and no process runs. At the
first new message, the run opens a *branch* (a live copy) of the latest snapshot that it has passed.
It *catches up* by resending the messages since that snapshot, and then continues for real. Without
a snapshot, it catches up from the beginning on the *root* tracer. The entry point is `begin_run`.

For example, with one letter per message:

    run 1: a b | c d e    All steps run. The start ends after b, so a snapshot is taken there.
    run 2: a b   c d x    a to d come from the record. At x, the run branches from the snapshot,
                          resends c and d, checks their replies, and sends x.

The base class `ColdRun` sends messages over `_connection`, and tracks that tracer's disks (`_disks`)
and booted machines (`_running`). So these three fields must always be switched together.
"""

import os
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakSet

import msgspec
from msgspec.structs import replace

from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.executable.tracer_process import NotCopied, ProcessSnapshot, TracerProcess
from simharness.processes.shared.process_protocol import DisconnectedError
from simharness.processes.tracer.shared.client import TracerMessage, is_fatal, is_question
from simharness.processes.tracer.shared.input_recorder import stamp_of
from simharness.processes.tracer.shared.protocol import AskPaths, Boot, Reply, Stop
from simharness.support.run_context.process_snapshots import ProcessSnapshotUse, at_drop

MAX_STARTS: Final = 2
"""The limit on snapshots of starts. Each holds the memory of all services, and a search uses one at a time."""
MAX_SNAPSHOTS: Final = 12
"""The limit on later snapshots, of which a consistency check wants one for each request.

The limit is separate so that they cannot evict the far more valuable starts.
"""
MAX_RECORDS: Final = 8
MIN_CALLS: Final = 2_000
"""A catch-up with fewer system calls is cheaper than a snapshot and a branch."""
_MAX_START_BYTES: Final = 512 << 20
"""The limit on the record of a start, in which members may copy whole databases. All runs share that record."""
_MAX_RECORD_BYTES: Final = 96 << 20
"""The limit on the record after the latest start or wanted snapshot."""
_STEP_BYTES: Final = 400
"""The estimated memory of a step, without its packets."""
_STEPS_BACK: Final = (0, 8, 64, 512)
"""How many steps earlier to try a snapshot, by number of refusals. An obstacle such as a `vfork` is short-lived."""
_MAX_SHOWN_CHARS: Final = 300
_decode = msgspec.msgpack.Decoder(Reply).decode


class ReplyDiffersError(Exception):
    """A reply during a catch-up differs from the recorded reply that the engine has already used."""


class _Step:
    """A message and its reply. Runs that begin alike share these objects."""

    __slots__ = ("calls", "is_question", "message", "opened", "refusals", "reply")

    def __init__(self, message: TracerMessage, reply: Reply) -> None:
        self.message = message
        self.is_question = is_question(reply)
        """Whether the tracer is waiting for an answer in mid-turn, when no snapshot is possible."""
        # Some fields vary between equal runs, and must stay out of the comparison: signals restart
        # system calls, bytecode caches affect the opened files, and coverage reports a line only once.
        self.calls = 0 if reply.end is None else reply.end.calls
        self.opened = [] if reply.end is None else reply.end.opened
        end = None if reply.end is None else replace(reply.end, calls=0, opened=[])
        self.reply = msgspec.msgpack.encode(replace(reply, end=end, arcs=(), unmeasured=()))
        """The deterministic part of the reply. It is encoded because the engine mutates the objects that it gets."""
        self.refusals = 0
        """How often a snapshot for the point after this step was refused."""

    def recorded_reply(self) -> Reply:
        reply = _decode(self.reply)
        if reply.end is not None:
            reply.end.calls = self.calls
            reply.end.opened = self.opened
        return reply


@dataclass(eq=False)
class _Record:
    """The steps of a run, from its beginning."""

    steps: list[_Step]

    def is_prefix_of(self, steps: list[_Step]) -> bool:
        # Runs share a step object only if they agree up to that step.
        return len(self.steps) <= len(steps) and self.steps[-1] is steps[len(self.steps) - 1]


@dataclass(eq=False)
class _SnapshotRecord(_Record):
    """A record with a snapshot after its last step. `disks` and `running` save the state of `ColdRun` there."""

    snapshot: ProcessSnapshot
    disks: dict[int, int]
    running: dict[int, Boot]
    is_start: bool
    is_wanted: bool
    """Whether the engine has asked for it."""
    ancestors: list["_SnapshotRecord"]
    """The snapshot in whose branch this snapshot was taken, then its parent, and so on. They must outlive it."""


@dataclass(eq=False)
class _Cache:
    """The records and snapshots of one tracer. In both lists, the least recently used comes first."""

    root: TracerProcess
    records: list[_Record] = field(default_factory=list)
    snapshots: list[_SnapshotRecord] = field(default_factory=list)
    open_runs: "WeakSet[CachedRun]" = field(default_factory=WeakSet)
    """The open run, if there is one."""
    versions: dict[str, object] = field(default_factory=dict)
    """The stamp of each project file that the recorded runs have accessed. Any change invalidates the cache."""
    disabled_reason: str = ""
    """Why the cache is permanently disabled. Empty while it works."""

    def add_record(self, steps: list[_Step]) -> None:
        kept = [record for record in self.records if not record.is_prefix_of(steps)]
        self.records = [*kept, _Record(steps)][-MAX_RECORDS:]

    def touch(self, record: _SnapshotRecord) -> None:
        """Add or refresh a snapshot. Over the limit, evict the least recently used with its descendants."""
        needed = [record, *record.ancestors]
        self.snapshots = [other for other in self.snapshots if other not in needed] + needed
        same_kind = [other for other in self.snapshots if other.is_start == record.is_start]
        # Minutes of work may lie between a start and a wanted snapshot, so the latest such start does not count.
        wanted = [other for other in self.snapshots if other.is_wanted and not other.is_start]
        if record.is_start and wanted:
            same_kind = [other for other in same_kind if other not in wanted[-1].ancestors] or same_kind
        limit = MAX_STARTS if record.is_start else MAX_SNAPSHOTS
        oldest = same_kind[0]
        if len(same_kind) > limit and oldest not in needed:
            self._evict([other for other in self.snapshots if other is oldest or oldest in other.ancestors])

    def watch(self, paths: Iterable[str], project: tuple[str, ...]) -> None:
        """Add to `versions` those paths that lie in the project's directories."""
        project_prefixes = tuple([f"{directory}/" for directory in project])
        installed_prefix = f"{sys.prefix}/lib/"
        for path in paths:
            if not path.startswith(project_prefixes) or path in self.versions:
                continue
            if not path.startswith(installed_prefix) and "/__pycache__/" not in path:
                self.versions[path] = stamp_of(os.fsencode(path))

    def clear(self) -> None:
        self._evict(self.snapshots)
        self.records = []
        self.versions = {}

    def _evict(self, ended: list[_SnapshotRecord]) -> None:
        self.snapshots = [other for other in self.snapshots if other not in ended]
        for record in ended:
            record.snapshot.close()


class CachedRun(ColdRun):
    """A run that returns the same replies as a `ColdRun`, but takes them from the cache where it can.

    The engine has seen all of `_steps`, whereas the processes have executed only the first `_executed`.
    A catch-up closes that gap. The run is in one of three states:

    - on the root tracer, while `_base` is None;
    - *parked* at the snapshot `_base`, with no live processes (`_connection` is the root, but unused);
    - on a branch of `_base`.

    Passing or taking a snapshot parks the run, and the next catch-up opens a branch.
    """

    def __init__(self, cache: _Cache, use: ProcessSnapshotUse) -> None:
        super().__init__(cache.root)
        self._cache = cache
        self._use = use
        """Tells us when the start has ended, and collects statistics for the caller."""
        self._ended_starts = use.ended_starts
        """The value of `use.ended_starts` that we saw last. It grows when a start ends."""
        self._steps: list[_Step] = []
        self._matching: list[_Record] = [*cache.snapshots, *cache.records]
        """The records that begin with `_steps`."""
        self._base: _SnapshotRecord | None = None
        """The latest snapshot along `_steps`."""
        self._executed = 0
        """How many of `_steps` the live processes, or the snapshot of a parked run, have executed."""
        self._recorded_bytes = 0
        """The estimated size of `_steps`. Recording stops beyond `_max_bytes`."""
        self._max_bytes = _MAX_START_BYTES
        self._is_abandoned = False

    @property
    def is_alive(self) -> bool:
        """Whether the run can take requests."""
        return not self._is_abandoned and super().is_alive

    def exchange(self, message: TracerMessage) -> Reply:
        """Return the reply to a message, from a record if one has it.

        Raises:
            ReplyDiffersError: If a catch-up has not repeated the record.
        """
        if not self.is_alive:
            raise DisconnectedError
        if self._has_outgrown_cache:
            if self._take_end_of_start():
                sent_mib = _MAX_START_BYTES // 2 // 2**20  # `_append` counts each packet twice
                self._use.not_copied = f"the start sends more than {sent_mib} MiB"
            return self._send(message)
        if self._take_end_of_start():
            self._max_bytes = self._recorded_bytes + _MAX_RECORD_BYTES
            self._try_snapshot(is_start=True, is_wanted=True)
        if self._use.is_snapshot_wanted:
            self._max_bytes = self._recorded_bytes + _MAX_RECORD_BYTES
            self._use.is_snapshot_wanted = False
            self._try_snapshot(is_wanted=True)
        if (step := self._follow_records(message)) is not None:
            return step.recorded_reply()
        if isinstance(message, Stop) and self._executed < len(self._steps):
            # The reply to `Stop` is known, so defer the request. A run ended by Ctrl-C then needs no catch-up.
            self._append(_Step(message, Reply()))
            return Reply()
        self._try_snapshot()
        self._catch_up(len(self._steps))
        reply = self._send(message)
        if not is_fatal(reply):  # a fatal reply may depend on wall time, so it must not be replayed
            self._append(_Step(message, reply))
            self._executed += 1
        return reply

    @property
    def _has_outgrown_cache(self) -> bool:
        """Whether the run is too large to record, and has live processes with nothing to catch up on."""
        return self._recorded_bytes > self._max_bytes and self._executed == len(self._steps) and not self._is_parked

    def _take_end_of_start(self) -> bool:
        """Return whether the start of the services has ended since the last call."""
        has_ended = self._ended_starts != self._use.ended_starts
        self._ended_starts = self._use.ended_starts
        return has_ended

    def _append(self, step: _Step) -> None:
        self._steps.append(step)
        self._recorded_bytes += _STEP_BYTES + 2 * len(step.reply)  # each packet is in a later request too

    def _follow_records(self, message: TracerMessage) -> _Step | None:
        """Take the next step from the records that have this message. Return None if the run departs from all of them."""
        index = len(self._steps)
        self._matching = [
            old for old in self._matching if index < len(old.steps) and old.steps[index].message == message
        ]
        if not self._matching:
            return None
        self._use.is_branched = True
        self._append(self._matching[0].steps[index])
        for record in self._matching:
            if (
                isinstance(record, _SnapshotRecord)
                and len(record.steps) == index + 1
                and record in self._cache.snapshots
            ):
                self._park_at(record)
                self._use.is_reused = True
        return self._steps[-1]

    def _try_snapshot(self, *, is_start: bool = False, is_wanted: bool = False) -> None:
        """Try to take a snapshot, where the engine wants one or where the run departs from the records."""
        wanted_at = self._turn_start(len(self._steps))
        # Processes cannot be rewound. Unless it is wanted, a snapshot must also save some catching up.
        earliest = self._executed if is_wanted else self._executed + 1
        if wanted_at == 0 or wanted_at < earliest:
            return
        last_step = self._steps[wanted_at - 1]
        if last_step.refusals >= len(_STEPS_BACK):
            return
        position = self._turn_start(wanted_at - _STEPS_BACK[last_step.refusals])
        if not self._is_worth_snapshot(position, is_wanted=is_wanted):
            return
        refusal = self._take_snapshot(position, is_start=is_start, is_wanted=is_wanted)
        if refusal is not None:
            last_step.refusals += 1
            if is_start:
                self._use.not_copied = refusal.reason

    def _base_and_ancestors(self) -> list[_SnapshotRecord]:
        return [] if self._base is None else [self._base, *self._base.ancestors]

    def _is_worth_snapshot(self, position: int, *, is_wanted: bool) -> bool:
        """Tell whether a snapshot after `position` steps is possible, and would save later runs enough work."""
        base_position = 0 if self._base is None else len(self._base.steps)
        if position < self._executed or position == base_position:
            return False
        if is_wanted:
            return True
        saved_calls = sum(step.calls for step in self._steps[self._executed : position])
        return saved_calls >= MIN_CALLS and len(self._base_and_ancestors()) <= MAX_SNAPSHOTS

    def _take_snapshot(self, position: int, *, is_start: bool, is_wanted: bool) -> NotCopied | None:
        """Catch up to `position`, freeze the processes and park there. Return the tracer's refusal, if any."""
        ancestors = self._base_and_ancestors()
        self._catch_up(position)
        if self._cache.disabled_reason:
            return None
        for disk in self._running:
            self._watch_files(disk)
        snapshot = self._connection.freeze(list(self._disks.values()))
        if isinstance(snapshot, NotCopied):
            return snapshot
        steps = self._steps[:position]
        record = _SnapshotRecord(steps, snapshot, self._disks, self._running, is_start, is_wanted, ancestors)
        # The disks and machines belong to the snapshot now.
        self._disks = {}
        self._running = {}
        self._park_at(record)
        return None

    def _turn_start(self, index: int) -> int:
        """Round a step count down to a point between two turns."""
        while index > 0 and self._steps[index - 1].is_question:
            index -= 1
        return max(index, 0)

    def _park_at(self, record: _SnapshotRecord) -> None:
        """Let the next catch-up begin at a snapshot. Its branch is opened only then, because a later snapshot may follow."""
        self._disconnect()
        self._base = record
        self._executed = len(record.steps)
        self._cache.touch(record)

    @property
    def _is_parked(self) -> bool:
        return self._base is not None and self._connection is self._root

    def _catch_up(self, count: int) -> None:
        """Execute steps until the first `count` are done, and check their replies against the record."""
        if self._base is not None and self._is_parked:
            self._open_branch(self._base)
        while self._executed < count:
            step = self._steps[self._executed]
            repeated = _Step(step.message, self._send(step.message))
            if repeated.reply != step.reply:
                self._cache.clear()
                raise ReplyDiffersError(_describe_difference(step, repeated))
            self._executed += 1

    def _open_branch(self, base: _SnapshotRecord) -> None:
        """Give a parked run live processes again, by copying those of its snapshot."""
        try:
            self._connection = base.snapshot.branch()
            self._disks = dict(base.disks)
            self._running = dict(base.running)
            self._use.is_branched = True
        except DisconnectedError:
            # The snapshot is gone, perhaps for lack of memory. Run all steps on the root instead.
            self._cache.clear()
            self._cache.disabled_reason = "the processes of a snapshot have ended, or could not be copied"
            self._use.not_copied = self._cache.disabled_reason
            self._base = None
            self._executed = 0

    def _send(self, message: TracerMessage) -> Reply:
        if isinstance(message, Stop):
            self._watch_files(message.disk)
        return super()._send(message)

    def _watch_files(self, disk: int) -> None:
        """Ask which real files a machine has used. Call this before it is stopped or frozen."""
        self._cache.watch(self._send(AskPaths(disk)).real_paths, self._running[disk].template.project)

    def _disconnect(self) -> None:
        """Stop the remaining machines. The tracer has not seen any `Stop` that was answered from a record."""
        if self._connection is not self._root:
            self._connection.stop()
            self._connection = self._root
            self._disks = {}
            self._running = {}
        while self._running and self._root.stop.alive:
            disk = max(self._running)
            del self._running[disk]
            self._root.ask(Stop(self._disks[disk]))
        super().close()

    def abandon(self) -> None:
        """End the tracer that runs the machines. If that is a branch, the snapshots stay."""
        self._is_abandoned = True
        if not self._is_parked:
            super().abandon()

    def close(self) -> None:
        """End the machines, and keep the record of the run."""
        self._cache.open_runs.discard(self)
        if self._steps and not self._is_abandoned:
            self._cache.add_record(self._steps)
        self._is_abandoned = True
        self._disconnect()


def _describe_difference(recorded: _Step, repeated: _Step) -> str:
    """Quote two replies around their first difference."""
    texts = [str(_decode(step.reply)) for step in (recorded, repeated)]
    characters = enumerate(zip(*texts, strict=False))
    differs_at = next((index for index, (expected, actual) in characters if expected != actual), 0)
    start = max(0, differs_at - _MAX_SHOWN_CHARS // 3)
    first, second = [text[start : start + _MAX_SHOWN_CHARS] for text in texts]
    return f"two runs began with the same inputs, and one turn gave `{first}` in the first and `{second}` in the second"


_current: Final[list[_Cache]] = []
"""The cache of this process, if it has one."""


def _drop_cache() -> None:
    while _current:
        _current.pop().clear()


def begin_run(root: TracerProcess, use: ProcessSnapshotUse | None) -> ColdRun:
    """Open a run's connection. It bypasses the cache if `use` is None, or if the cache is busy or disabled."""
    if use is None:
        return ColdRun(root)
    if not (_current and _current[0].root is root):  # snapshots end with their tracer
        _drop_cache()
        _current.append(_Cache(root))
        at_drop(_drop_cache)
    cache = _current[0]
    # The branches of a snapshot share its directories, so only one can be open.
    if cache.open_runs or cache.disabled_reason:
        use.not_copied = use.not_copied or cache.disabled_reason
        return ColdRun(root)
    if any(stamp_of(os.fsencode(path)) != version for path, version in cache.versions.items()):
        cache.clear()
    run = CachedRun(cache, use)
    cache.open_runs.add(run)
    return run
