"""The state of one peer in the engine: its instance, its clock, and whether it is dead, halted, paused or slow (E8, K2)."""

from collections.abc import Callable
from typing import Any, Final

from simharness.simulator.disk.interface import CrashableDisk, DiskFullError, PowerLostError, SyncFailedError
from simharness.simulator.engine.clocks import TRUE, WallClock, WallClockHost
from simharness.simulator.engine.execution import DeliveryObserver
from simharness.simulator.engine.records import records_sizes
from simharness.simulator.hosts.host import Clock, Host, HostContext
from simharness.simulator.hosts.idle_ticks import IdleTicks
from simharness.simulator.hosts.kind import Kind, accepted_mutations, describe_invalid_host
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.mutations import DiskCrash, DiskFull, DiskSyncFailure, Mutation
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.support.errors import EngineAbort


class DiskFaults:
    """Refuses changes of a disk, as `CrashableDisk.before_change` does.

    Args:
        read_now: Returns the virtual time.
        report: Is called with the name of the refused change and the reason.
    """

    def __init__(self, read_now: Callable[[], int], report: Callable[[str, str], object]) -> None:
        self._read_now, self._report = read_now, report
        self._crash: DiskCrash | None = None
        self._changes = 0
        self._full_until_ns = self._syncs_fail_until_ns = 0
        self.restart_ns = 0
        """When the peer restarts, if the last refusal has crashed it."""
        self.kept_ppm = 0
        """The share of unsynced bytes that the next loss of power keeps."""

    def add(self, fault: DiskCrash | DiskFull | DiskSyncFailure) -> None:
        """Begin a fault."""
        if isinstance(fault, DiskFull):
            self._full_until_ns = max(self._full_until_ns, fault.at_ns + fault.duration_ns)
        elif isinstance(fault, DiskSyncFailure):
            self._syncs_fail_until_ns = max(self._syncs_fail_until_ns, fault.at_ns + fault.duration_ns)
        else:
            self._crash, self._changes = fault, 0

    def end_crash(self) -> int:
        """Let changes happen again, because the machine has lost its power. Return the share of unsynced bytes to keep."""
        kept_ppm, self.kept_ppm, self._crash = self.kept_ppm, 0, None
        return kept_ppm

    def before_change(self, change: str) -> None:
        """Check one change.

        Raises:
            PowerLostError: If the machine loses its power now.
            DiskFullError: If it is a write, and the disk is full.
            SyncFailedError: If it is a sync, and syncs fail.
        """
        now_ns, crash = self._read_now(), self._crash
        if crash is not None and now_ns < crash.at_ns + crash.duration_ns:
            self._changes += 1
            if self._changes >= crash.nth:  # also if the host catches the error and continues
                self.restart_ns, self.kept_ppm = crash.at_ns + crash.duration_ns, crash.kept_ppm
                if self._changes == crash.nth:
                    self._report(change, "power_lost")
                raise PowerLostError(crash.kept_ppm)
        if change == "write" and now_ns < self._full_until_ns:
            self.restart_ns = self._full_until_ns
            self._report(change, "full")
            raise DiskFullError
        if change in {"sync", "sync_dir"} and now_ns < self._syncs_fail_until_ns:
            self.restart_ns = self._syncs_fail_until_ns
            self._report(change, "sync_failed")
            raise SyncFailedError


NEVER: Final = 1 << 80
"""Later than every virtual time."""

FULL_SPEED: Final = 100
"""The slowdown factor of a peer at normal speed."""


class PeerState:
    """One peer of the run.

    Each queued tick stores `life`. A kill or a restart raises it, so that older ticks are discarded. In the same way timers and
    `SendFailed` store `instance`, which rises when the host is rebuilt.

    The host gets no tick before `no_ticks_before_ns`, and no other call before `no_calls_before_ns`. Each is 0, `NEVER`, or the end
    of its pause.
    """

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
    ) -> None:
        self.id = decl.id
        self.decl = decl
        self.kind = kind
        self.tag = kind.kind_tag
        self.codec = codec = kind.codec
        _ = codec.encode, codec.decode, codec.frame_overhead  # a codec that lacks one is refused now (ruling C8)
        self.ticked = kind.ticks
        self.period_ns = scenario.tick_period_ns(decl)
        if self.ticked and not self.period_ns:
            detail = f"kind {self.tag} needs ticks, and the scenario has no tick period"
            raise EngineAbort(rule="no-tick-period", detail=detail, host_id=self.id, at_ns=0)
        self.life = 0
        self.instance = 0
        self.dead = False
        self.halted = False  # no ticks: `Halt` came from `tick` or from `recv`
        self.recv_halted = False  # no `recv` either: `Halt` came from `recv` (ruling E5)
        self.ended = False  # a fault has ended the process, or told it to end
        self.is_kept_off = False  # whether every resurrect is dropped
        self.restarts_at_halt = False  # a resurrect came while the process was still ending
        self.no_ticks_before_ns = self.no_calls_before_ns = self.paused_until_ns = 0
        self.held: list[tuple[Any, ...]] = []  # entries that a pause has delayed, in queue order
        self.last_sender_first = False
        self.notified_x100 = FULL_SPEED  # the factor of the last notification
        self._slowings: list[tuple[int, int]] = []  # (end, factor), in the order of application
        self.clock = TRUE
        self.accepts = accepted_mutations(kind)
        self.evidence = kind.evidence_tags
        self.sizes_wanted = records_sizes(scenario, kind)
        self._observer, self._read_now, self._wanted_events = observer, read_now, wanted_events
        self._peers = scenario.peers
        self._root = root
        self.disk = disk
        self.disk_faults: DiskFaults | None = None
        self.host_faults: list[Mutation] = []
        self.host = self.bare_host = self._build(0)
        self.idle_ticks = _idle_ticks_of(self.host)
        self.may_skip = False  # whether the host had a tick since the last pause, restart or change of its clock

    def _build(self, now_ns: int) -> Host:
        """Build an instance. The result of `new` is checked here, so that the error names the right call (ruling C8)."""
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
        wrong = describe_invalid_host(host, ticked=self.ticked)
        if wrong is not None:
            raise EngineAbort(rule="kind-contract", detail=f"kind {self.tag}: {wrong}", host_id=self.id, at_ns=now_ns)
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

    def kill(self) -> None:
        """Stop the machine: queued ticks become invalid, a pause ends (ruling K2), and unsynced data is lost (K3)."""
        kept_ppm = 0 if self.disk_faults is None else self.disk_faults.end_crash()
        self.close()
        self.dead, self.restarts_at_halt = True, False
        self.life += 1
        self.paused_until_ns = 0
        self.held = []
        self.disk.power_cut(kept_ppm=kept_ppm)
        self._update_call_times()

    def halt(self, *, recv_halted: bool) -> None:
        """Stop the ticks; with `recv_halted`, stop `recv` too (ruling E5)."""
        self.halted = True
        self.recv_halted = self.recv_halted or recv_halted
        self._update_call_times()

    def pause(self, until_ns: int, *, last_sender_first: bool) -> None:
        """Pause the host until `until_ns`. Its messages then come in the order of arrival, or first those of the last sender."""
        self.paused_until_ns, self.last_sender_first = until_ns, last_sender_first
        self._update_call_times()

    def resurrect(self, now_ns: int, *, preserve_state: bool) -> bool:
        """Start the process again. Returns whether it is a fresh instance, which some kinds always need (ruling E25).

        A closed instance is never used again, nor is one that was told to end.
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
            self.bare_host = self._build(now_ns)
            self.set_clock(self.clock)
        return rebuilt

    def _update_call_times(self) -> None:
        self.may_skip = False
        self.no_calls_before_ns = NEVER if self.dead or self.recv_halted else self.paused_until_ns
        self.no_ticks_before_ns = NEVER if self.halted else self.no_calls_before_ns

    def slow(self, until_ns: int, factor_x100: int) -> None:
        """Slow the peer down until `until_ns`; the last applied of the active factors wins (ruling K2)."""
        self._slowings.append((until_ns, factor_x100))

    def factor_x100(self, now_ns: int) -> int:
        """Return the current slowdown factor."""
        self._slowings = [slowing for slowing in self._slowings if now_ns < slowing[0]]
        return self._slowings[-1][1] if self._slowings else FULL_SPEED

    def set_clock(self, clock: WallClock) -> None:
        """Set the machine's wall clock. It outlives the process (ruling M3)."""
        self.clock = clock
        skewed = self.kind.uses_wall_clock and not clock.is_true
        self.host = WallClockHost(self.bare_host, clock, self._observer) if skewed else self.bare_host
        self.idle_ticks, self.may_skip = _idle_ticks_of(self.host), False


def _idle_ticks_of(host: Host) -> IdleTicks:
    own = getattr(host, "idle_ticks", None)
    return own if isinstance(own, IdleTicks) else IdleTicks()
