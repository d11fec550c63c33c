"""Wall clocks with offset and drift, and hosts that use them for timeouts (rulings K2, M3). The queue keeps virtual time."""

from collections.abc import Iterable, Sequence
from functools import partial
from inspect import isgenerator
from typing import Final, NamedTuple, cast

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

    def when(self, shown_ns: int) -> int:
        """Return the first virtual time at which the clock shows `shown_ns` or more."""
        elapsed = shown_ns - self.error_ns - self.since_ns
        return self.since_ns - (-elapsed * PPM // (PPM + self.drift_ppm))  # rounded up

    def set_off(self, at_ns: int, offset_ns: int) -> "WallClock":
        """Return the clock after it is set to `at_ns + offset_ns`; its drift continues."""
        return WallClock(at_ns, offset_ns, self.drift_ppm)

    def drifting(self, at_ns: int, drift_ppm: int) -> "WallClock":
        """Return the clock after its rate changes; the time that it shows at `at_ns` does not jump."""
        return WallClock(at_ns, self.read(at_ns) - at_ns, drift_ppm)

    @property
    def is_true(self) -> bool:
        """Whether it shows virtual time, now and later."""
        return not self.error_ns and not self.drift_ppm


TRUE: Final = WallClock()


class WallClockHost:
    """Wraps a host that uses wall-clock time: its calls receive this time, and its timers are given in it."""

    def __init__(self, host: Host, clock: WallClock, observer: DeliveryObserver | None) -> None:
        self.id, self.kind_tag = host.id, host.kind_tag
        self._host, self._clock, self._observer = host, clock, observer

    def start(self, now_ns: int) -> Sequence[Action]:
        """Start at the clock's time."""
        shown_ns = self._show(now_ns)
        return self._translated(self._host.start(shown_ns), shown_ns, now_ns)  # type: ignore[attr-defined]  # called only if the host has this method

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Tick at the clock's time."""
        shown_ns = self._show(now_ns)
        return self._translated(self._host.tick(shown_ns), shown_ns, now_ns)

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Pass a message or an envelope to the host, with the clock's time."""
        shown_ns = self._show(now_ns)
        return self._translated(self._host.recv(message, shown_ns), shown_ns, now_ns)

    def snapshot(self) -> bytes:
        """Return the host's own snapshot."""
        return self._host.snapshot()

    def _show(self, now_ns: int) -> int:
        shown_ns = self._clock.read(now_ns)
        if self._observer is not None and shown_ns != now_ns:
            self._observer.skewed(self.id, now_ns, shown_ns)
        return shown_ns

    def _translated(self, actions: Iterable[Action], shown_ns: int, now_ns: int) -> Sequence[Action]:
        """Convert the times of timers to virtual time. The actions of a generator still take effect one by one (ruling M11)."""
        translated = map(partial(self._in_virtual_time, shown_ns, now_ns), actions)
        return cast("Sequence[Action]", translated) if isgenerator(actions) else list(translated)

    def _in_virtual_time(self, shown_ns: int, now_ns: int, action: Action) -> Action:
        """Convert one action. A timer in the past is refused, as always (§4.6)."""
        if not isinstance(action, ScheduleTimer):
            return action
        if action.at_ns < shown_ns:
            detail = f"asked for {action.at_ns} when its clock showed {shown_ns}"
            raise EngineAbort(rule="timer-in-the-past", detail=detail, host_id=self.id, at_ns=now_ns)
        return ScheduleTimer(max(now_ns, self._clock.when(action.at_ns)), action.token)
