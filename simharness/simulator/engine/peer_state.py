"""The engine's state for one peer.

A *peer* is a simulated machine with a disk and a wall clock. Its *host* is the code that runs on
the machine, and a restart usually replaces the host with a new *instance*. `PeerState` builds the
hosts and tracks whether they may be called. Queueing and recording are left to the engine.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from simharness.simulator.disk.faults import DiskFaults
from simharness.simulator.disk.interface import CrashableDisk
from simharness.simulator.engine.clocks import ACCURATE_CLOCK, WallClock, WallClockHost
from simharness.simulator.engine.execution import DeliveryObserver
from simharness.simulator.engine.records import left_to_engine
from simharness.simulator.hosts.host import Clock, Host, HostContext
from simharness.simulator.hosts.idle_ticks import IdleTicks
from simharness.simulator.hosts.kind import Kind, describe_invalid_host
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.support.errors import EngineAbort
from simharness.support.units import PPM

NEVER: Final = 1 << 80
"""Later than every virtual time."""

FULL_SPEED: Final = 100
"""The slowdown factor of a peer at normal speed, in percent."""


class _Slowdown(NamedTuple):
    until_ns: int
    factor_x100: int


class PeerState:
    """One peer of the run.

    A peer runs normally until one of these methods is called:

    - `pause`: ticks are skipped, and other input waits in `held` until the pause ends.
    - `halt`: the host has stopped itself. It gets no ticks, and perhaps no input, until `resurrect`.
    - `kill`: the machine is off, and its host is not called until `resurrect`.

    A graceful shutdown combines these. The engine sets `ended` and tells the host, which runs on until
    it halts. A restart that is requested meanwhile sets `restarts_at_halt`, and happens at the halt.

    The hot loop reads this state from two derived fields, `no_ticks_before_ns` and
    `no_calls_before_ns`. Each is 0, `NEVER` or the end of a pause. Call `_update_call_times` after
    changing `dead`, `halted`, `recv_halted` or `paused_until_ns`.

    Two counters invalidate stale queue entries. Ticks carry `life`, which every kill and restart
    increments. Timers and failed sends carry `instance`, which changes only when the host is rebuilt.
    """

    disk_faults: DiskFaults | None = None
    host_faults: list[Mutation]
    """The engine appends, and hosts read them as `context.faults`."""

    def __init__(
        self,
        decl: PeerDecl,
        scenario: Scenario,
        kind: Kind,
        root: Root,
        disk: CrashableDisk,
        read_now: Callable[[], int],
        observer: DeliveryObserver | None = None,
        wanted_events: frozenset[str] | None = None,
        requested_events: frozenset[str] = frozenset(),
    ) -> None:
        self.id = decl.id
        self.decl = decl
        self.kind = kind
        self.tag = kind.kind_tag
        self.codec = kind.codec
        _ = self.codec.encode, self.codec.decode, self.codec.frame_overhead  # fail early if a method is missing
        self.ticked = kind.ticks
        self.period_ns = scenario.tick_period_ns(decl)
        if self.ticked and not self.period_ns:
            detail = f"kind {self.tag} needs ticks, and the scenario has no tick period"
            raise EngineAbort(rule="no-tick-period", detail=detail, host_id=self.id, at_ns=0)

        self.life = 0
        self.instance = 0
        self.dead = False
        self.halted = False  # no ticks: the host has returned `Halt`
        self.recv_halted = False  # no `recv` either: `Halt` came from the `recv` of a host with ticks
        self.ended = False  # a fault has ended the process, or told it to end
        self.is_kept_off = False  # whether `PeerResurrect` is ignored
        self.restarts_at_halt = False  # a restart was requested while the process was shutting down
        self.paused_until_ns = 0
        self.no_ticks_before_ns = 0
        self.no_calls_before_ns = 0
        self.held: list[tuple[Any, ...]] = []  # queue entries that wait for a pause to end, in order
        self.last_sender_first = False  # see `PeerPause.last_sender_first`
        self.notified_x100 = FULL_SPEED  # the slowdown factor that the host was last told
        self._slowdowns: list[_Slowdown] = []  # oldest first

        self.clock = ACCURATE_CLOCK
        self.evidence = kind.evidence_tags  # the message types whose deliveries are recorded
        self.message_events = left_to_engine(requested_events, kind)  # the engine records these for each message
        self._observer = observer
        self._read_now = read_now
        self._wanted_events = wanted_events
        self._peers = scenario.peers
        self._root = root
        self.disk = disk
        self.host_faults = []

        self.closed = False  # whether `close` was called on the current instance
        self.bare_host = self._build_host(0)
        self.host = self.bare_host  # what the engine calls; `set_clock` may wrap it
        self.idle_ticks = _idle_ticks_of(self.host)
        # The first tick after a start, a pause or a clock change is never skipped, even if the host is idle.
        self.may_skip = False

    def _build_host(self, now_ns: int) -> Host:
        """Build a host instance. Validate it at once, so that an error blames `new` and not a later call."""
        host = self.kind.new(
            HostContext(
                host_id=self.id,
                config=self.decl.kind_config,
                initial_state=self.decl.initial_state,
                tick_period_ns=self.period_ns,
                rng=self._root.host_rng(self.id),
                peers=self._peers,
                disk=self.disk,
                instance=self.instance,
                clock=Clock(self._read_now, self._read_wall),
                wanted_events=self._wanted_events,
                faults=self.host_faults,
            )
        )
        self.closed = False
        problem = describe_invalid_host(host, ticked=self.ticked)
        if problem is not None:
            raise EngineAbort(rule="kind-contract", detail=f"kind {self.tag}: {problem}", host_id=self.id, at_ns=now_ns)
        return host

    def _read_wall(self) -> int:
        """Return the time of the machine's wall clock."""
        now_ns = self._read_now()
        shown_ns = self.clock.read(now_ns)
        if self._observer is not None and shown_ns != now_ns:
            self._observer.skewed(self.id, now_ns, shown_ns)
        return shown_ns

    @property
    def starts(self) -> bool:
        """Whether the host has a `start` method."""
        return hasattr(self.bare_host, "start")

    def first_tick_ns(self) -> int:
        """Return the seed-derived offset of the first tick, in [0, period) (§4.3)."""
        return self._root.host(self.id, "tick_offset").u64() % self.period_ns

    def close(self) -> None:
        """Call the host's `close`, if it has one, exactly once."""
        if not self.closed and hasattr(self.bare_host, "close"):
            self.closed = True
            self.bare_host.close()

    def kill(self, *, keeps_names: bool) -> None:
        """Power off the machine. This cancels its ticks, ends any pause and loses unsynced data."""
        kept_ppm = 0 if self.disk_faults is None else self.disk_faults.end_crash()
        self.close()
        self.dead = True
        self.restarts_at_halt = False
        self.life += 1
        self.paused_until_ns = 0
        self.held = []
        self.disk.power_cut(PPM if keeps_names else 0, lambda _name: 0, kept_ppm=kept_ppm)
        self._update_call_times()

    def halt(self, *, recv_halted: bool) -> None:
        """Stop the ticks; with `recv_halted`, stop `recv` too."""
        self.halted = True
        self.recv_halted = self.recv_halted or recv_halted
        self._update_call_times()

    def pause(self, until_ns: int, *, last_sender_first: bool) -> None:
        """Pause the host until `until_ns`."""
        self.paused_until_ns = until_ns
        self.last_sender_first = last_sender_first
        self._update_call_times()

    def resurrect(self, now_ns: int, *, preserve_state: bool) -> bool:
        """Start the process again, and return whether a new host instance was built.

        `preserve_state` is ignored if the old instance was closed or told to end, or if its kind
        is always rebuilt.
        """
        self.life += 1
        self.dead = self.halted = self.recv_halted = False
        self._update_call_times()
        rebuilt = not preserve_state or self.closed or self.ended or self.kind.always_rebuilt
        self.ended = self.restarts_at_halt = False
        if rebuilt:
            self.close()
            self.instance += 1
            self.notified_x100 = FULL_SPEED
            self.bare_host = self._build_host(now_ns)
            self.set_clock(self.clock)
        return rebuilt

    def _update_call_times(self) -> None:
        self.may_skip = False
        self.no_calls_before_ns = NEVER if self.dead or self.recv_halted else self.paused_until_ns
        self.no_ticks_before_ns = NEVER if self.halted else self.no_calls_before_ns

    def slow(self, until_ns: int, factor_x100: int) -> None:
        """Slow the peer down until `until_ns`. Where slowdowns overlap, the newest applies."""
        self._slowdowns.append(_Slowdown(until_ns, factor_x100))

    def factor_x100(self, now_ns: int) -> int:
        """Return the current slowdown factor."""
        self._slowdowns = [slowdown for slowdown in self._slowdowns if now_ns < slowdown.until_ns]
        return self._slowdowns[-1].factor_x100 if self._slowdowns else FULL_SPEED

    def set_clock(self, clock: WallClock) -> None:
        """Set the machine's wall clock. It outlives the process."""
        self.clock = clock
        skewed = self.kind.uses_wall_clock and not clock.is_accurate
        self.host = WallClockHost(self.bare_host, clock, self._observer) if skewed else self.bare_host
        self.idle_ticks = _idle_ticks_of(self.host)
        self.may_skip = False


def _idle_ticks_of(host: Host) -> IdleTicks:
    """Return the host's `IdleTicks`, or a stand-in that never skips a tick."""
    idle_ticks = getattr(host, "idle_ticks", None)
    return idle_ticks if isinstance(idle_ticks, IdleTicks) else IdleTicks()
