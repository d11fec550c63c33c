"""Wall clocks that faults can offset or make drift.

The engine's queue always runs on virtual time, the true time of the simulation. Each machine also
has a `WallClock`, which maps virtual time to the time that the machine shows. If a host kind sets
`uses_wall_clock` and its clock is wrong, `PeerState` wraps the host in a `WallClockHost`, which
converts between the two times.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from inspect import isgenerator
from typing import Any, Final, NamedTuple, cast

from simharness.simulator.engine.execution import DeliveryObserver
from simharness.simulator.hosts.host import Action, Host, HostMessage, ScheduleTimer
from simharness.support.errors import EngineAbort
from simharness.support.units import PPM


class WallClock(NamedTuple):
    """A clock that had the error `error_ns` at `since_ns`, and has drifted by `drift_ppm` since then.

    It never runs backwards between two changes, because the drift is above -1,000,000 ppm.
    """

    since_ns: int = 0
    error_ns: int = 0
    drift_ppm: int = 0

    def read(self, at_ns: int) -> int:
        """Return what the clock shows at virtual time `at_ns`, rounded down to whole nanoseconds."""
        return at_ns + self.error_ns + (at_ns - self.since_ns) * self.drift_ppm // PPM

    def virtual_time_of(self, shown_ns: int) -> int:
        """Return the first virtual time at which the clock shows `shown_ns` or more."""
        shown_elapsed_ns = shown_ns - self.error_ns - self.since_ns
        rate_ppm = PPM + self.drift_ppm
        virtual_elapsed_ns = (shown_elapsed_ns * PPM + rate_ppm - 1) // rate_ppm  # rounded up
        return self.since_ns + virtual_elapsed_ns

    def with_offset(self, at_ns: int, offset_ns: int) -> "WallClock":
        """Return the clock after it is set to `at_ns + offset_ns`; its drift continues."""
        return WallClock(at_ns, offset_ns, self.drift_ppm)

    def with_drift(self, at_ns: int, drift_ppm: int) -> "WallClock":
        """Return the clock after its rate changes; the time that it shows at `at_ns` does not jump."""
        return WallClock(at_ns, self.read(at_ns) - at_ns, drift_ppm)

    @property
    def is_accurate(self) -> bool:
        """Whether the clock always shows exactly the virtual time."""
        return not self.error_ns and not self.drift_ppm


ACCURATE_CLOCK: Final = WallClock()


class WallClockHost:
    """A wrapper that passes wall time to a host, and converts the host's timers back to virtual time.

    The wrapper has the optional methods of a host, except `close`. Before calling one, check that
    the wrapped host has it.
    """

    def __init__(self, host: Host, clock: WallClock, observer: DeliveryObserver | None) -> None:
        self.id = host.id
        self.kind_tag = host.kind_tag
        self._host: Any = host  # `Host` does not declare the optional methods
        self._clock = clock
        self._observer = observer

    def start(self, now_ns: int) -> Sequence[Action]:
        """Start at the clock's time."""
        shown_ns = self._read_clock(now_ns)
        return self._convert_timers(self._host.start(shown_ns), shown_ns, now_ns)

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick at the clock's time."""
        shown_ns = self._read_clock(now_ns)
        return self._convert_timers(self._host.tick(shown_ns), shown_ns, now_ns)

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Pass a message or an envelope to the host, with the clock's time."""
        shown_ns = self._read_clock(now_ns)
        return self._convert_timers(self._host.recv(message, shown_ns), shown_ns, now_ns)

    def hold_input(self) -> None:
        """Tell the host to buffer its input until `release_input`."""
        self._host.hold_input()

    def release_input(self, now_ns: int) -> Sequence[Action]:
        """Let the host act on its buffered input, at the clock's time."""
        shown_ns = self._read_clock(now_ns)
        return self._convert_timers(self._host.release_input(shown_ns), shown_ns, now_ns)

    def last_events(self, now_ns: int, *, is_killed: bool) -> Sequence[Action]:
        """Ask the host for its final events, at the clock's time."""
        events: Sequence[Action] = self._host.last_events(self._read_clock(now_ns), is_killed=is_killed)
        return events

    def snapshot(self) -> bytes:
        """Return the host's own snapshot."""
        snapshot: bytes = self._host.snapshot()
        return snapshot

    def _read_clock(self, now_ns: int) -> int:
        shown_ns = self._clock.read(now_ns)
        if self._observer is not None and shown_ns != now_ns:
            self._observer.skewed(self.id, now_ns, shown_ns)
        return shown_ns

    def _convert_timers(self, actions: Iterable[Action], shown_ns: int, now_ns: int) -> Sequence[Action]:
        """Convert the timers among `actions` to virtual time."""
        translated = map(partial(self._convert_timer, shown_ns, now_ns), actions)
        if isgenerator(actions):
            # Stay lazy, so that each action takes effect even if the host crashes later in the call.
            return cast("Sequence[Action]", translated)
        return list(translated)

    def _convert_timer(self, shown_ns: int, now_ns: int, action: Action) -> Action:
        """Convert one action. A timer that is in the past on the host's own clock aborts the run."""
        if not isinstance(action, ScheduleTimer):
            return action
        if action.at_ns < shown_ns:
            detail = f"asked for {action.at_ns} when its clock showed {shown_ns}"
            raise EngineAbort(rule="timer-in-the-past", detail=detail, host_id=self.id, at_ns=now_ns)
        # A slow clock shows the same time for several nanoseconds, and the first of them may have passed.
        due_ns = max(now_ns, self._clock.virtual_time_of(action.at_ns))
        return ScheduleTimer(due_ns, action.token)
