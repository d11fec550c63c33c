"""The cache between the engine and the tracer: recorded runs, and snapshots at some points of them.

The state of the tracer is a function of the messages that it has got in a run. The engine runs each example from time 0. While its
messages equal those of a recorded run, it gets the recorded replies, and no process runs. At the first other message, the run
branches from the latest snapshot that it has passed, sends the messages since then again ("catches up"), and goes on for real.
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
"""So many snapshots of starts are kept. A search uses one start after the other, and each holds the memory of all services."""
MAX_SNAPSHOTS: Final = 4
"""So many later snapshots are kept. They do not compete with those of starts, which save far more."""
MAX_RECORDS: Final = 8
MIN_CALLS: Final = 2_000
"""A catch-up with fewer system calls is cheaper than a snapshot and a branch."""
_MAX_RECORD_BYTES: Final = 64 << 20
_STEP_BYTES: Final = 400
"""The memory of a step, without its packets."""
_STEPS_BACK: Final = (0, 8, 64, 512)
"""After a refusal, the next run tries so many steps earlier. Most obstacles last for a few turns only, as a zombie does."""
_MAX_SHOWN_CHARS: Final = 300
_decode = msgspec.msgpack.Decoder(Reply).decode


class ReplyDiffersError(Exception):
    """A catch-up has got another reply than the recorded one. The engine has already used that one, so the run cannot go on."""


class _Step:
    """A message and its reply. Runs that begin alike share these objects."""

    __slots__ = ("calls", "is_question", "message", "opened", "refusals", "reply")

    def __init__(self, message: TracerMessage, reply: Reply) -> None:
        self.message, self.is_question = message, is_question(reply)
        self.calls = 0 if reply.end is None else reply.end.calls
        self.opened = [] if reply.end is None else reply.end.opened
        """It depends on the caches of bytecode, so it is not compared."""
        # Coverage reports a line only once, and signals arrive in real time and restart calls. So neither is compared.
        end = reply.end and replace(reply.end, calls=0, opened=[])
        self.reply = msgspec.msgpack.encode(replace(reply, end=end, arcs=(), unmeasured=()))
        """It is encoded, because the engine changes the objects that it gets."""
        self.refusals = 0
        """How often a snapshot for the point after this step was refused."""

    def recorded_reply(self) -> Reply:
        reply = _decode(self.reply)
        if reply.end is not None:
            reply.end.calls, reply.end.opened = self.calls, self.opened
        return reply


@dataclass(eq=False)
class _Record:
    """The steps of a run, from its beginning."""

    steps: list[_Step]


@dataclass(eq=False)
class _Frozen(_Record):
    """A record with a snapshot after its last step."""

    snapshot: ProcessSnapshot
    disks: dict[int, int]
    running: dict[int, Boot]
    is_start: bool
    ancestors: list["_Frozen"]
    """The snapshots that it depends on: the one in whose branch it was made, and so on."""


@dataclass(eq=False)
class _Cache:
    """The records and snapshots of one tracer. In both lists, the least recently used comes first."""

    root: TracerProcess
    records: list[_Record] = field(default_factory=list)
    frozen: list[_Frozen] = field(default_factory=list)
    users: "WeakSet[CachedRun]" = field(default_factory=WeakSet)
    """The open run, if there is one."""
    versions: dict[str, object] = field(default_factory=dict)
    """The files of the project that the recorded runs have looked at."""
    defect: str = ""
    """Why no run uses the cache any more."""

    def add_record(self, steps: list[_Step]) -> None:
        kept = [
            old for old in self.records if len(old.steps) > len(steps) or old.steps[-1] is not steps[len(old.steps) - 1]
        ]
        self.records = [*kept, _Record(steps)][-MAX_RECORDS:]

    def touch(self, frozen: _Frozen) -> None:
        """Mark a snapshot as used, and end the oldest one if there are too many."""
        needed = [frozen, *frozen.ancestors]
        self.frozen = [*[other for other in self.frozen if other not in needed], *needed]
        alike = [other for other in self.frozen if other.is_start == frozen.is_start]
        if len(alike) > (MAX_STARTS if frozen.is_start else MAX_SNAPSHOTS) and alike[0] not in needed:
            self._end([other for other in self.frozen if alike[0] in (other, *other.ancestors)])

    def watch(self, paths: Iterable[str], project: tuple[str, ...]) -> None:
        """Note the versions of the user's files among some real paths."""
        own, installed = tuple([f"{directory}/" for directory in project]), f"{sys.prefix}/lib/"
        for path in paths:
            if path.startswith(own) and not (
                path in self.versions or path.startswith(installed) or "/__pycache__/" in path
            ):
                self.versions[path] = stamp_of(os.fsencode(path))

    def clear(self) -> None:
        self._end(self.frozen)
        self.records, self.versions = [], {}

    def _end(self, ended: list[_Frozen]) -> None:
        self.frozen = [other for other in self.frozen if other not in ended]
        for frozen in ended:
            frozen.snapshot.close()


class CachedRun(ColdRun):
    """A run that gets the replies of a cold one, and lets the tracer work only where it must."""

    def __init__(self, cache: _Cache, use: ProcessSnapshotUse) -> None:
        super().__init__(cache.root)
        self._cache, self._use, self._ended_starts = cache, use, use.ended_starts
        self._steps: list[_Step] = []
        """What the engine has sent and got."""
        self._matching: list[_Record] = [*cache.frozen, *cache.records]
        """The records that begin with these steps."""
        self._base: _Frozen | None = None
        """The latest snapshot among these steps."""
        self._done = 0
        """How many of the steps the open connection has run, or else the base."""
        self._bytes = 0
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
        if self._bytes > _MAX_RECORD_BYTES and self._done == len(self._steps) and not self._is_parked:
            if self._take_end_of_start():
                self._use.not_copied = f"the start sends more than {_MAX_RECORD_BYTES >> 21} MiB"
            return self._send(message)
        if self._take_end_of_start():
            self._freeze(is_start=True)
        if (step := self._follow_records(message)) is not None:
            return step.recorded_reply()
        if isinstance(message, Stop) and self._done < len(self._steps):
            # Its reply is known, so it can wait for the next catch-up. A run that Ctrl-C ends then needs none.
            self._append(_Step(message, Reply()))
            return Reply()
        self._freeze(is_start=False)
        self._catch_up(len(self._steps))
        reply = self._send(message)
        if not is_fatal(reply):  # that may depend on real time
            self._append(_Step(message, reply))
            self._done += 1
        return reply

    def _take_end_of_start(self) -> bool:
        before, self._ended_starts = self._ended_starts, self._use.ended_starts
        return before != self._ended_starts

    def _append(self, step: _Step) -> None:
        self._steps.append(step)
        self._bytes += _STEP_BYTES + 2 * len(step.reply)  # each packet is in a later request too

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
            if isinstance(record, _Frozen) and len(record.steps) == index + 1 and record in self._cache.frozen:
                self._park_at(record)
                self._use.is_reused = True
        return self._steps[-1]

    def _freeze(self, *, is_start: bool) -> None:
        """Make a snapshot at the end of the start, or before a departure that needs an expensive catch-up."""
        end = self._turn_start(len(self._steps))
        if end < self._done + (not is_start) or not end or self._steps[end - 1].refusals >= len(_STEPS_BACK):
            return
        last = self._steps[end - 1]
        at = self._turn_start(end - _STEPS_BACK[last.refusals])
        ancestors = [] if self._base is None else [self._base, *self._base.ancestors]
        if at < self._done or at == (0 if self._base is None else len(self._base.steps)):
            return
        calls = sum(step.calls for step in self._steps[self._done : at])
        if not is_start and (calls < MIN_CALLS or len(ancestors) > MAX_SNAPSHOTS):
            return
        self._catch_up(at)
        if self._cache.defect:
            return
        for disk in self._running:
            self._watch_files(disk)
        snapshot = self._connection.freeze(list(self._disks.values()))
        if isinstance(snapshot, NotCopied):
            last.refusals += 1
            if is_start:
                self._use.not_copied = snapshot.reason
            return
        frozen = _Frozen(self._steps[:at], snapshot, self._disks, self._running, is_start, ancestors)
        self._disks, self._running = {}, {}  # they belong to the snapshot now
        self._park_at(frozen)

    def _turn_start(self, index: int) -> int:
        """Return the latest number of steps, up to this one, after which no turn is in progress."""
        while index > 0 and self._steps[index - 1].is_question:
            index -= 1
        return max(index, 0)

    def _park_at(self, frozen: _Frozen) -> None:
        """Let the next catch-up begin at a snapshot. Its branch is opened only then, because a later snapshot may follow."""
        self._disconnect()
        self._base, self._done = frozen, len(frozen.steps)
        self._cache.touch(frozen)

    @property
    def _is_parked(self) -> bool:
        return self._base is not None and self._connection is self._root

    def _catch_up(self, count: int) -> None:
        """Let a tracer run the steps up to this number."""
        if self._base is not None and self._is_parked:
            try:
                self._connection = self._base.snapshot.branch()
                self._disks, self._running = dict(self._base.disks), dict(self._base.running)
                self._use.is_branched = True
            except DisconnectedError:  # as after a lack of memory. The root can run all steps
                self._cache.clear()
                self._use.not_copied = self._cache.defect = (
                    "the processes of a snapshot have ended, or could not be copied"
                )
                self._base, self._done = None, 0
        while self._done < count:
            step = self._steps[self._done]
            again = _Step(step.message, self._send(step.message))
            if again.reply != step.reply:
                self._cache.clear()
                raise ReplyDiffersError(_difference(step, again))
            self._done += 1

    def _send(self, message: TracerMessage) -> Reply:
        if isinstance(message, Stop):
            self._watch_files(message.disk)
        return super()._send(message)

    def _watch_files(self, disk: int) -> None:
        self._cache.watch(self._send(AskPaths(disk)).real_paths, self._running[disk].template.project)

    def _disconnect(self) -> None:
        """End the machines that the tracer still has. They are behind the engine if its latest steps came from records."""
        if self._connection is not self._root:
            self._connection.stop()
            self._connection, self._disks, self._running = self._root, {}, {}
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
        self._cache.users.discard(self)
        if self._steps and not self._is_abandoned:
            self._cache.add_record(self._steps)
        self._is_abandoned = True
        self._disconnect()


def _difference(recorded: _Step, again: _Step) -> str:
    texts = [str(_decode(step.reply)) for step in (recorded, again)]
    equal = next((index for index, pair in enumerate(zip(*texts, strict=False)) if pair[0] != pair[1]), 0)
    start = max(0, equal - _MAX_SHOWN_CHARS // 3)
    first, second = [text[start : start + _MAX_SHOWN_CHARS] for text in texts]
    return f"two runs began with the same inputs, and one turn gave `{first}` in the first and `{second}` in the second"


_current: Final[list[_Cache]] = []


def _drop() -> None:
    while _current:
        _current.pop().clear()


def begin_run(root: TracerProcess, use: ProcessSnapshotUse | None) -> ColdRun:
    """Return the connection of a new run. It is cold without a `use`, and while another run has the cache."""
    if use is None:
        return ColdRun(root)
    if not (_current and _current[0].root is root):  # snapshots end with their tracer
        _drop()
        _current.append(_Cache(root))
        at_drop(_drop)
    cache = _current[0]
    if cache.users or cache.defect:  # the branches of a snapshot share its directories, so only one can be open
        use.not_copied = use.not_copied or cache.defect
        return ColdRun(root)
    if any(stamp_of(os.fsencode(path)) != version for path, version in cache.versions.items()):
        cache.clear()
    cache.users.add(run := CachedRun(cache, use))
    return run
