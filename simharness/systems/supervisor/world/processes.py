"""Simulated processes, and the lock that supervisors compete for.

A process is a generator that yields calls (see `effects.py`) and is sent their replies. It takes no
simulated time to run, and is *parked* at its latest call in between. Each start of a process is a
new *incarnation*: the process `sup0` runs as `sup0.0`, and after a crash as `sup0.1`. This module
only holds the state. `ProcessTable` drives the generators.
"""

from collections.abc import Callable, Generator
from typing import Any, Final

from simharness.simulator.rng.streams import Stream
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.world.record import CommitWatch


class LockTable:
    """The job's lock, owned by incarnation name.

    The lock has at most one owner unless `everyone` is set. That option grants every request, to
    test that safety does not depend on the lock.
    """

    __slots__ = ("_everyone", "_owners")

    def __init__(self, *, everyone: bool) -> None:
        self._everyone = everyone
        self._owners: list[str] = []

    def free(self, owner: str) -> bool:
        """Return whether `owner` would get the lock."""
        return self._everyone or not self._owners or self._owners == [owner]

    def acquire(self, owner: str) -> bool:
        """Try to take the lock, and return whether that succeeded."""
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
        """Release the lock if `owner` holds it."""
        if owner in self._owners:
            self._owners.remove(owner)

    def clear(self) -> None:
        """Release all locks: the machine has crashed."""
        self._owners.clear()


NEVER: Final = 1 << 62
Body = Generator[effects.SeamCall, Any, Any]


class SimProcess:
    """A process, across all its incarnations.

    `begin` starts an incarnation and `stop` ends it. The two alternate until `finish` ends the
    process for good. `ready[pid]` always holds the later of `wake_ns` and `frozen_until_ns`.

    Args:
        pid: The name of the process, such as `sup0`.
        spawn: Builds the generator of an incarnation.
        stream_of: Returns the random stream for a pid and an incarnation number.
        ready: The shared table of when each process can run next. A process updates its own entry.
    """

    __slots__ = (
        "_spawn",
        "_stream",
        "_stream_of",
        "body",
        "call",
        "call_count",
        "crash_after",
        "draining",
        "ending",
        "frozen_until_ns",
        "incarnation",
        "is_supervisor",
        "name",
        "pid",
        "ready",
        "reply",
        "stalled",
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
        self.is_supervisor = pid.startswith("sup")
        self.incarnation = -1
        """The number of the latest incarnation, or -1 before the first."""
        self.name = ""
        """The incarnation's name, never used twice."""

        self.ending: str | None = None
        """Why the process finished for good, or None if it has not."""
        self.body: Body | None = None
        """The running generator, or None between incarnations."""
        self.call: effects.SeamCall | None = None
        """The call at which the process is parked."""
        self.reply: Any = None
        """The delayed reply to `call`, if the call has already been executed."""
        self.call_count = 0
        """How many calls this incarnation has yielded. Identifies the parked call in keyed draws."""
        self.wake_ns = 0
        self.frozen_until_ns = 0
        """When the latest freeze ends, or 0."""
        self.ready = ready
        ready[pid] = 0
        self.draining = False
        """Whether the process was asked to shut down gracefully."""
        self.crash_after = False
        """Whether to crash the process right after the call that appends its batch to the record."""
        self.stalled: str | None = None
        """The coverage counter to hit when the process resumes after a freeze."""
        self.watch = CommitWatch()
        self._stream: Stream | None = None

    @property
    def stream(self) -> Stream:
        """This incarnation's random stream. Created lazily, because most incarnations never draw."""
        if self._stream is None:
            self._stream = self._stream_of(self.pid, self.incarnation)
        return self._stream

    def begin(self) -> None:
        """Create the next incarnation's generator, without running it yet."""
        self.incarnation += 1
        self.name = f"{self.pid}.{self.incarnation}"
        self._stream = None
        self.call_count = 0
        self.draining = False
        self.crash_after = False
        self.stalled = None
        self.reply = None
        self.call = None
        self.watch = CommitWatch()
        self.body = self._spawn(self)

    def sleep_until(self, at_ns: int) -> None:
        """Make the process runnable at `at_ns`, or when its freeze ends if that is later."""
        self.wake_ns = at_ns
        self.ready[self.pid] = max(at_ns, self.frozen_until_ns) if self.frozen_until_ns else at_ns

    def freeze(self, until_ns: int, counter: str) -> None:
        """Suspend the process until `until_ns`, unless it is already frozen for longer."""
        if until_ns > self.frozen_until_ns:
            self.frozen_until_ns = until_ns
            self.ready[self.pid] = max(self.wake_ns, until_ns)
            self.stalled = counter

    def thaw(self) -> None:
        """End a freeze early."""
        self.frozen_until_ns = 0
        self.ready[self.pid] = self.wake_ns

    def stop(self, restart_ns: int) -> None:
        """End the incarnation; the next may begin at `restart_ns`."""
        if self.body is not None:
            self.body.close()
        self.body = None
        self.call = None
        self.reply = None
        self.frozen_until_ns = 0
        self.sleep_until(restart_ns)

    def finish(self, ending: str) -> None:
        """End the process for good."""
        self.stop(NEVER)
        self.ending = ending


class SimContext:
    """The simulated `effects.Context` of one supervisor incarnation."""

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
        """Return whether an attempt to take the lock would succeed now."""
        return self._lock.free(self._name)
