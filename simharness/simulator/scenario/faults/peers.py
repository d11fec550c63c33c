"""The faults that stop, restart, pause or slow down a peer, or make its clock wrong."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import ClassVar, Literal, Self

import msgspec

from simharness.simulator.scenario.fault_interfaces import AcceptingKind, Draw, Evidence, Targets
from simharness.simulator.scenario.faults.notices import ChildKilled, ProcessExited, TerminationRequested, WorkerExited
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    OUTAGE_SYMPTOMS,
    Controls,
    HasRelays,
    LastingFault,
    Mutation,
    PeerMutation,
    Recovery,
    TimedFault,
    list_names,
    smaller_groups,
)
from simharness.support.units import seconds

PowerCutKeeps = Literal["nothing", "names"]
"""Which unsynced changes survive a power cut: none, or all changes of names but no data."""


# --- stops and restarts ----------------------------------------------------------------------------------------------


class PeerStop(PeerMutation, LastingFault, frozen=True, kw_only=True):
    """The family of faults that take a peer down."""

    halts_peer = True
    symptoms = OUTAGE_SYMPTOMS

    def end(self, at_ns: int, _scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the restart of the peer."""
        return (PeerResurrect(at_ns=at_ns, peer=self.peer),)


class PeerKill(PeerStop, frozen=True, kw_only=True, tag="peer_kill"):
    """Power off a peer's machine. It loses its unsynced data and the messages in flight to it (§5.5).

    Example:
        >>> state.inject(sim.fault.PeerKill(at_ns=0, peer="a"))
        >>> state.call("b", "put", "x", 7).outcome
        'unknown'
    """

    peer: str
    keep_in_flight: bool | None = None
    """Keep the messages in flight. Those that arrive after a restart reach the new process."""
    keeps: PowerCutKeeps | None = None
    """Which unsynced changes survive: `"nothing"`, or `"names"` without their data.

    By default a host keeps nothing. A program keeps everything, unless it has `power_loss`: then the seed decides.
    """

    follows_events = True
    label = "down"

    def is_crash(self) -> bool:
        """Return True."""
        return True

    def take_effect(self, run: Controls, /) -> None:
        """Cut the power."""
        run.power_off(self.peer, keeps_names=self.keeps == "names")
        if self.keeps is not None:
            run.leave_for_host(self.peer, self)  # the next external host applies it to its own files

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a peer can be killed. Another peer must stay up to notice the kill."""
        return sum(map(state.is_up, state.peers)) > 1 and super().is_possible(state)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Return 1 if the peer loses its memory, which an invariant can see without a message or an event."""
        return int(not is_killed(self.peer, self.at_ns, evidence))


class PeerResurrect(PeerMutation, Recovery, frozen=True, kw_only=True, tag="peer_resurrect"):
    """Restart a killed or halted peer.

    With `preserve_state` it keeps its memory; otherwise a new host is built (§5.5).

    Example:
        >>> state.inject(sim.fault.PeerKill(at_ns=0, peer="a"))
        >>> state.inject(sim.fault.PeerResurrect(at_ns=100 * MS, peer="a"))
        >>> state.advance(200)
        >>> state.call("b", "get", "x").ok
        True
    """

    peer: str
    preserve_state: bool = False

    drawn_from = {"preserve_state": "preserve_state"}
    needs_observer = True

    def take_effect(self, run: Controls, /) -> None:
        """Start the peer."""
        run.power_on(self.peer, preserve_state=self.preserve_state)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the peer's messages and events afterwards."""
        later = (delivery for delivery in evidence.deliveries if delivery.sent_at_ns >= self.at_ns)
        messages = sum(self.peer in (delivery.source, delivery.target) for delivery in later)
        return messages + sum(at_ns > self.at_ns for at_ns in evidence.event_times(self.peer))


class Restart(Mutation, frozen=True, kw_only=True, tag="restart"):
    """Restart peers in turn. Each loses power for `down_ns`, and the next follows `gap_ns` after it is back.

    Messages in flight are kept, so those that arrive late enough reach the new process.

    Example:
        >>> state.call("b", "put", "x", 7).ok
        True
        >>> state.inject(sim.fault.Restart(at_ns=state.now_ns, peers=("a",), down_ns=100 * MS))
        >>> state.advance(200)
        >>> state.call("b", "get", "x").result
        7
    """

    peers: tuple[str, ...]
    down_ns: int
    gap_ns: int = 0
    loses_request: bool | None = None
    """As in `ProcessExit`."""
    keeps: PowerCutKeeps | None = None
    """As in `PeerKill`."""

    drawn_from = {"down_ns": "down_ms", "gap_ns": "down_ms"}
    is_default = True
    plan_weight = 12
    halts_peer = True
    is_reboot = True
    symptoms = OUTAGE_SYMPTOMS

    @property
    def total_ns(self) -> int:
        """The time from the first kill until the last peer is back."""
        return len(self.peers) * (self.down_ns + self.gap_ns) - self.gap_ns

    def steps(self) -> tuple[PeerKill | PeerResurrect, ...]:
        """Return the kills and resurrections, in order."""
        steps: list[PeerKill | PeerResurrect] = []
        for index, peer in enumerate(self.peers):
            at_ns = self.at_ns + index * (self.down_ns + self.gap_ns)
            steps += [
                PeerKill(at_ns=at_ns, peer=peer, keep_in_flight=True, keeps=self.keeps),
                PeerResurrect(at_ns=at_ns + self.down_ns, peer=peer),
            ]
        return tuple(steps)

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers that restart."""
        return self.peers

    peers_targeted = peers_hit

    def is_crash(self) -> bool:
        """Return True."""
        return True

    def _with_target(self, peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peers=(peer,), gap_ns=0)

    def over_ns(self) -> int:
        """Return when the last peer is back."""
        return self.at_ns + self.total_ns

    @classmethod
    def is_accepted_by(cls, host_kind: AcceptingKind, /) -> bool:
        """Tell whether the host kind accepts the kills that a restart consists of."""
        return PeerKill.is_accepted_by(host_kind)

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether some peer may be restarted."""
        return any(state.takes(cls.kind, peer) for peer in state.peers)

    @classmethod
    def can_follow_event(cls, state: Targets, /) -> bool:
        """Tell whether any peer can be the target."""
        return state.all_accept(cls.kind)

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw a restart of one peer, or a rolling restart of all eligible peers."""
        restartable = tuple(peer for peer in draw.state.peers if draw.state.takes(cls.kind, peer))
        is_rolling = draw.pick((False, True))
        peers = restartable if is_rolling else (draw.pick(restartable),)
        down_ns = draw.value("down_ms")
        return cls(at_ns=at_ns, peers=peers, down_ns=down_ns, gap_ns=draw.value("down_ms") if len(peers) > 1 else 0)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the peers that lose their memory."""
        return sum(not is_killed(peer, self.at_ns, evidence) for peer in self.peers)

    def narrower(self, _may_hit_one: Callable[[Iterable[str]], bool], /) -> Iterator[Self]:
        """Yield variants with fewer peers."""
        for peers in smaller_groups(self.peers):
            yield msgspec.structs.replace(self, peers=peers, gap_ns=self.gap_ns if len(peers) > 1 else 0)

    def describe(self) -> str:
        """Name the peers."""
        return f"restart: {list_names(self.peers)}"


def is_killed(peer: str, at_ns: int, evidence: Evidence) -> bool:
    """Return whether a peer was killed before a time, and neither a resurrection nor a restart has started it by then."""
    kills = [item for item in evidence.mutations if isinstance(item, PeerKill) and item.peer == peer]
    kills_ns = [kill.at_ns for kill in kills if kill.at_ns < at_ns]
    steps = [step for item in evidence.mutations if isinstance(item, Restart) for step in item.steps()]
    starts = [item for item in (*evidence.mutations, *steps) if isinstance(item, PeerResurrect) and item.peer == peer]
    starts_ns = [start.at_ns for start in starts if start.at_ns <= at_ns]
    return bool(kills_ns) and max(kills_ns) > max(starts_ns, default=-1)


class WorkerExit(PeerStop, frozen=True, kw_only=True, tag="worker_exit"):
    """Tell a host that its worker process exited.

    It receives `WorkerExited`, so its host kind must accept this (§6A.3).

    Example:
        >>> oom = sim.fault.WorkerExit(at_ns=2 * S, peer="a", reason="out of memory", signal=9)
    """

    peer: str
    reason: str
    status_code: int | None = None
    signal: int | None = None

    def take_effect(self, run: Controls, /) -> None:
        """Tell the host."""
        run.end_process(self.peer, WorkerExited(self.reason, self.status_code, self.signal))

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw a peer and an exit status."""
        target = cls.draw_target(draw)
        status_code = draw.pick((1, 0, 137))  # an error, a clean exit, or SIGKILL
        return cls(at_ns=at_ns, **target, reason="worker process ended", status_code=status_code)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count what the peer recorded at the instant of the fault."""
        return evidence.event_times(self.peer).count(self.at_ns)


class ProcessExit(PeerStop, frozen=True, kw_only=True, tag="process_exit"):
    """Kill a peer's process while its machine keeps running.

    Example:
        >>> crash = sim.fault.ProcessExit(at_ns=2 * S, peer="worker")
        >>> back = sim.fault.PeerResurrect(at_ns=3 * S, peer="worker")
    """

    peer: str
    loses_request: bool | None = None
    """If triggered by a request: the sender dies just before the request leaves, so it never arrives."""
    only_child: bool | None = None
    """Kill only the child process of an executable that ran last, as the OOM killer may.

    The peer keeps running.
    """

    follows_events = True
    plan_weight = 2

    def is_crash(self) -> bool:
        """Tell whether the whole peer dies."""
        return not self.only_child

    def is_lasting(self) -> bool:
        """Tell whether the peer stays down. It keeps running if only a child dies."""
        return not self.only_child

    def end(self, at_ns: int, scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the restart of the peer, unless only a child dies."""
        if self.only_child:
            return ()
        return super().end(at_ns, scenario)

    def take_effect(self, run: Controls, /) -> None:
        """Tell the host."""
        if self.only_child:
            run.notify(self.peer, ChildKilled())
        else:
            run.end_process(self.peer, ProcessExited())

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count what the peer recorded at the instant of the fault."""
        return evidence.event_times(self.peer).count(self.at_ns)


def kills_child(fault: Mutation) -> bool:
    """Tell whether a fault kills one child process, and leaves its peer running."""
    return isinstance(fault, ProcessExit) and bool(fault.only_child)


class ProcessSignal(PeerStop, frozen=True, kw_only=True, tag="process_signal"):
    """Send SIGTERM to a peer's process.

    Example:
        >>> stop = sim.fault.ProcessSignal(at_ns=2 * S, peer="worker")
        >>> docker_stop = sim.fault.ProcessSignal(at_ns=2 * S, peer="worker", grace_ns=10 * S)
    """

    peer: str
    grace_ns: int | None = None
    """Send SIGKILL if the process is still running after this time. None to wait forever."""

    begins_shutdown = True
    changes_program: ClassVar[bool] = False
    """Whether the peer then starts a newer program, which it can do only once.

    :meta private:
    """

    def take_effect(self, run: Controls, /) -> None:
        """Tell the host, and schedule the SIGKILL."""
        if self.grace_ns is not None:
            kill_ns = self.at_ns + self.grace_ns
            run.apply_later(_GraceExpired(at_ns=kill_ns, peer=self.peer, instance=run.instance_of(self.peer)))
        run.end_process(self.peer, TerminationRequested())

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count what the peer recorded at the fault or later: a graceful shutdown takes time."""
        return sum(at_ns >= self.at_ns for at_ns in evidence.event_times(self.peer))


class _GraceExpired(ProcessExit, frozen=True, kw_only=True, tag="grace_expired"):
    """The SIGKILL after `ProcessSignal.grace_ns`."""

    instance: int
    """The host instance that received the signal. A later instance is not killed."""

    is_recorded = False

    def take_effect(self, run: Controls, /) -> None:
        """Kill the process, unless it has stopped in time."""
        if not run.has_halted(self.peer) and run.instance_of(self.peer) == self.instance:
            super().take_effect(run)


# --- pauses and slowdowns --------------------------------------------------------------------------------------------


class PeerPause(PeerMutation, TimedFault, frozen=True, kw_only=True, tag="peer_pause"):
    """Freeze a process for `duration_ns`. It skips its ticks, and its messages wait until the pause ends.

    Example:
        >>> state.inject(sim.fault.PeerPause(at_ns=0, peer="a", duration_ns=500 * MS))
        >>> state.call("b", "get", "x").ok, state.now_ns // MS
        (True, 502)
    """

    peer: str
    duration_ns: int
    last_sender_first: bool | None = None
    """After the pause, handle the expired timers, and then read the last sender's messages first.

    A process may look at its timers and its connections in any order.
    """

    drawn_from = {"duration_ns": "duration_ms", "last_sender_first": "last_sender_first"}
    is_default = True
    follows_events = True
    plan_weight = 12
    needs_observer = True
    halts_peer = True
    symptoms = OUTAGE_SYMPTOMS
    label = "paused"

    def take_effect(self, run: Controls, /) -> None:
        """Pause the peer."""
        run.pause(self.peer, self.duration_ns, last_sender_first=bool(self.last_sender_first))

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the calls of the host that were held back."""
        return sum(peer == self.peer and self.at_ns <= at_ns < self.over_ns() for peer, at_ns in evidence.held_calls)


class PeerSlow(PeerMutation, TimedFault, frozen=True, kw_only=True, tag="peer_slow"):
    """Slow down a peer's local work by `factor_x100 / 100` for `duration_ns`.

    The host receives `SlowedDown`, so its host kind must accept this.

    Example:
        >>> half_speed = sim.fault.PeerSlow(at_ns=S, peer="a", factor_x100=200, duration_ns=5 * S)
    """

    peer: str
    factor_x100: int
    duration_ns: int

    drawn_from = {"factor_x100": "factor_x100", "duration_ns": "duration_ms"}
    is_default = True
    follows_events = True
    is_background = True
    needs_observer = True
    symptoms = OUTAGE_SYMPTOMS
    label = "slow"

    def take_effect(self, run: Controls, /) -> None:
        """Slow the peer down."""
        run.slow_down(self.peer, self.duration_ns, self.factor_x100)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count what the peer recorded at the fault, and the messages that waited in its queue.

        A message has waited if the peer processed it at a time when nothing was delivered and no pause ended.
        """
        pauses = [item for item in evidence.mutations if isinstance(item, PeerPause) and item.peer == self.peer]
        prompt_times = {pause.over_ns() for pause in pauses}
        prompt_times |= {delivery.at_ns for delivery in evidence.deliveries if delivery.target == self.peer}
        records = (item for item in evidence.events if item.host_id == self.peer and item.virtual_time_ns >= self.at_ns)
        receipts_ns = [record.virtual_time_ns for record in records if record.event["kind"] == "MessageReceived"]
        late_receipts = sum(at_ns not in prompt_times for at_ns in receipts_ns)
        return evidence.event_times(self.peer).count(self.at_ns) + late_receipts


# --- clocks ----------------------------------------------------------------------------------------------------------


class ClockFault(PeerMutation, LastingFault, frozen=True, kw_only=True):
    """The family of faults that make a peer's wall clock wrong."""

    follows_events = True
    is_background = True
    needs_observer = True
    symptoms = ("outage error",)  # deadlines and sessions may expire early, but all services stay reachable

    def end(self, at_ns: int, _scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the mutations that correct both the rate and the time of the clock."""
        correct_rate = ClockDrift(at_ns=at_ns, peer=self.peer, drift_ppm=0)
        correct_time = ClockOffset(at_ns=at_ns, peer=self.peer, offset_ns=0)
        return (correct_rate, correct_time)

    def faulty_settings(self, scenario: HasRelays, /) -> Mapping[tuple[str, ...], bool]:
        """Return the rate or the time of the clock. Each needs its own repair."""
        return {(self.peer, self.kind): not self.is_end(scenario)}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Count the calls of the host that saw a wrong clock."""
        return sum(peer == self.peer and at_ns >= self.at_ns for peer, at_ns in evidence.skewed_calls)


class ClockOffset(ClockFault, frozen=True, kw_only=True, tag="clock_offset"):
    """Set a peer's wall clock to virtual time plus `offset_ns`, which may be negative.

    Example:
        >>> class Watch(sim.Node):
        ...     def do_look(self, command):
        ...         self.record("Time", wall_ms=self.context.clock.wall_ns // MS)
        >>> look = sim.fault.GiveCommand(at_ns=500 * MS, peer="a", call="look")
        >>> show(Watch, sim.fault.ClockOffset(at_ns=0, peer="a", offset_ns=60 * S), look)
        500 ms, a: {'kind': 'Time', 'wall_ms': 60500}
    """

    peer: str
    offset_ns: int

    drawn_from = {"offset_ns": "offset_ms"}

    def take_effect(self, run: Controls, /) -> None:
        """Set the clock."""
        run.set_clock_offset(self.peer, self.offset_ns)

    def following_event(self, at_ns: int, _recorder: str, /) -> Self:
        """Return a copy for that time."""
        return self._at(at_ns)

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw a peer and an offset."""
        return super().draw(draw, at_ns)._at(at_ns)  # noqa: SLF001  # an instance of this class

    def _at(self, at_ns: int) -> Self:
        """Return a copy with this time. Its offset is clamped, because a clock never shows a time before 0."""
        return msgspec.structs.replace(self, at_ns=at_ns, offset_ns=max(-at_ns, self.offset_ns))

    def describe(self) -> str:
        """Name the offset."""
        sign = "-" if self.offset_ns < 0 else ""
        return f"clock offset of {sign}{seconds(abs(self.offset_ns))}" if self.offset_ns else "clock offset"


class ClockDrift(ClockFault, frozen=True, kw_only=True, tag="clock_drift"):
    """Make a peer's wall clock run fast by `drift_ppm`, or slow if it is negative. 0 ends the drift.

    Example:
        >>> class Stopwatch(sim.Node):
        ...     def do_look(self, command):
        ...         self.record("Time", wall_ms=self.context.clock.wall_ns // MS)
        >>> look = sim.fault.GiveCommand(at_ns=500 * MS, peer="a", call="look")
        >>> show(Stopwatch, sim.fault.ClockDrift(at_ns=0, peer="a", drift_ppm=100_000), look)
        500 ms, a: {'kind': 'Time', 'wall_ms': 550}
    """

    peer: str
    drift_ppm: int

    drawn_from = {"drift_ppm": "drift_ppm"}

    def take_effect(self, run: Controls, /) -> None:
        """Set the clock's rate."""
        run.set_clock_drift(self.peer, self.drift_ppm)
