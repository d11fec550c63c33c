"""One simulated process: its generator, the call it is parked at, and when it may go on."""

from collections.abc import Callable, Generator
from typing import Any, Final

from simharness.simulator.rng.streams import Stream
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.world.record import CommitWatch


class LockTable:
    """The owners of the job's lock. `everyone`: every acquire succeeds."""

    __slots__ = ("_everyone", "_owners")

    def __init__(self, *, everyone: bool) -> None:
        self._everyone = everyone
        self._owners: list[str] = []

    def free(self, owner: str) -> bool:
        """Return whether `owner` would get the lock."""
        return self._everyone or not self._owners or self._owners == [owner]

    def acquire(self, owner: str) -> bool:
        """Take the lock if it can be had."""
        if not self.free(owner):
            return False
        if owner not in self._owners:
            self._owners.append(owner)
        return True

    def owns(self, owner: str) -> bool:
        """Return whether `owner` holds the lock."""
        return owner in self._owners

    def owners(self) -> tuple[str, ...]:
        """Return the owners, in the order in which they came."""
        return tuple(self._owners)

    def release(self, owner: str) -> None:
        """Give the lock back: by the owner, by its crash, or by a table that forgets a live owner."""
        if owner in self._owners:
            self._owners.remove(owner)

    def clear(self) -> None:
        """Release all locks: the machine has crashed."""
        self._owners.clear()


NEVER: Final = 1 << 62
Body = Generator[effects.SeamCall, Any, Any]


class SimProcess:
    """A process of the world. It runs from one yield to the next, at one instant, and is parked in between.

    Args:
        pid: Its name; it outlives incarnations.
        spawn: Builds the generator of an incarnation.
        stream: Gives the process draws of an incarnation.
        ready: Name -> when its process may go on: a process keeps its own entry, whose place says when it was spawned.
    """

    __slots__ = (
        "_spawn",
        "_stream",
        "_stream_of",
        "body",
        "call",
        "calls",
        "crash_after",
        "draining",
        "ending",
        "frozen_ns",
        "incarnation",
        "name",
        "number",
        "pid",
        "ready",
        "reply",
        "stalled",
        "supervises",
        "wake_ns",
        "watch",
    )

    def __init__(
        self,
        pid: str,
        spawn: "Callable[[SimProcess], Body]",
        stream_of: Callable[[str, int], Stream],
        ready: dict[str, int],
    ) -> None:
        self.pid = pid
        self._spawn = spawn
        self._stream_of = stream_of
        self.supervises = pid.startswith("sup")
        self.incarnation = -1
        self.name = ""
        """The incarnation's name, never used twice."""
        self.number = 0
        self.ending: str | None = None
        """Why the process will not come back; None while it may."""
        self.body: Body | None = None
        self.call: effects.SeamCall | None = None
        self.reply: Any = None
        """A reply that is on its way."""
        self.calls = 0
        self.wake_ns = 0
        self.frozen_ns = 0
        self.ready = ready
        ready[pid] = 0
        self.draining = False
        self.crash_after = False
        """Whether the process crashes as soon as its parked call has taken effect."""
        self.stalled: str | None = None
        """The counter of the stall that the process is in."""
        self.watch = CommitWatch()
        self._stream: Stream | None = None

    @property
    def stream(self) -> Stream:
        """The process draws of this incarnation, made when it draws first: most never do."""
        if self._stream is None:
            self._stream = self._stream_of(self.pid, self.incarnation)
        return self._stream

    def begin(self) -> None:
        """Start the next incarnation, up to its first yield."""
        self.incarnation += 1
        self.name = f"{self.pid}.{self.incarnation}"
        self._stream = None
        self.calls = 0
        self.draining = False
        self.crash_after = False
        self.stalled = None
        self.reply = None
        self.call = None
        self.watch = CommitWatch()
        self.body = self._spawn(self)

    def sleep_until(self, at_ns: int) -> None:
        """Let the process go on at `at_ns`, or when it thaws if that is later."""
        self.wake_ns = at_ns
        self.ready[self.pid] = max(at_ns, self.frozen_ns) if self.frozen_ns else at_ns

    def freeze(self, until_ns: int, counter: str) -> None:
        """Stop the process until a time, with its call parked. A longer freeze is not cut short by a shorter one."""
        if until_ns > self.frozen_ns:
            self.frozen_ns = until_ns
            self.ready[self.pid] = max(self.wake_ns, until_ns)
            self.stalled = counter

    def thaw(self) -> None:
        """Let a frozen process go on."""
        self.frozen_ns = 0
        self.ready[self.pid] = self.wake_ns

    def stop(self, restart_ns: int) -> None:
        """End the incarnation; the next may begin at `restart_ns`."""
        if self.body is not None:
            self.body.close()
        self.body = None
        self.call = None
        self.reply = None
        self.frozen_ns = 0
        self.sleep_until(restart_ns)

    def finish(self, ending: str) -> None:
        """End the process for good."""
        self.stop(NEVER)
        self.ending = ending


class Surroundings:
    """The `Context` of a process: the facts that it can read without a call."""

    __slots__ = ("_clock", "_lock", "_name", "_process")

    def __init__(self, process: SimProcess, clock: Callable[[], int], lock: LockTable) -> None:
        self._process = process
        self._name = process.name
        self._clock = clock
        self._lock = lock

    @property
    def incarnation(self) -> str:
        """The incarnation's name."""
        return self._name

    @property
    def draining(self) -> bool:
        """Whether the process was asked to shut down gracefully."""
        return self._process.draining

    def now(self) -> int:
        """Return the current time, in nanoseconds."""
        return self._clock()

    def owns_lock(self) -> bool:
        """Return whether the lock table names this incarnation."""
        return self._lock.owns(self._name)

    def may_acquire(self) -> bool:
        """Return whether the lock could be had."""
        return self._lock.free(self._name)
