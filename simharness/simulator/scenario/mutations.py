"""Mutations: the faults, repairs and commands that a scenario applies to a running system (§5.5).

Mutations are immutable values, which the engine and the network interpret. A mutation takes effect
at the virtual time `at_ns`, unless it is wrapped in `Triggered` and waits for an event. Scenario
files and bundles name the classes in snake case: `PeerKill` is `peer_kill`.

Each mutation answers two questions, usually by deriving from one base class, or family, for each:

- What does it hit? `PeerMutation`, `LinkMutation` or `NetworkMutation`.
- How does it end? `TimedFault`, `LastingFault` or `Recovery`.

Neither question has a default answer, so the type checker reports a class that leaves one open.

A family declares its fields only for the type checker. Each mutation lists its own, because their
order is the order of the keys in scenario files and bundles.

Users know the mutations as `sim.fault`. To add one, follow "Add a fault" in
`docs/internals/extending.md`.
"""

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, Protocol, Self, get_args

import msgspec

from simharness.processes.shared.interactions import Site
from simharness.simulator.scenario.links import LinkPolicy, LinkRef, RelayDecl


class _HasRelays(Protocol):
    """The part of a `Scenario` that the end of a fault depends on."""

    @property
    def relays(self) -> tuple[RelayDecl, ...]: ...


class _StructTag:
    """Reads the `tag` of a struct, from its class or from an instance."""

    def __get__(self, instance: object, owner: type[msgspec.Struct]) -> str:
        return str(owner.__struct_config__.tag)


class BaseMutation(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    """The methods of every mutation.

    Annotate with the union `Mutation`, so that a `match` can be checked for gaps.
    """

    kind: ClassVar[_StructTag] = _StructTag()
    """The name of the class in scenario files, events and counters, such as `peer_kill`."""

    at_ns: int = 0
    """A scenario file must give it. `world.inject` and `Triggered` set the time themselves."""

    @abstractmethod
    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers that this mutation names. A link fault or a cut hits both ends."""
        raise NotImplementedError(f"{type(self).__name__} must define `peers_hit`")

    def aimed_at(self, *, peer: str, cut: LinkRef, links: tuple[LinkRef, ...]) -> Self:
        """Return a retargeted copy for use in `Triggered`, with `at_ns` 0.

        Each class uses at most one argument.

        Args:
            peer: The target of a peer fault.
            cut: The two sides of a partition or a one-way cut.
            links: The target of a link fault.
        """
        return msgspec.structs.replace(self, at_ns=0)._with_target(peer, cut, links)  # noqa: SLF001  # a copy of `self`

    @abstractmethod
    def _with_target(self, peer: str, cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        raise NotImplementedError(f"{type(self).__name__} must define `_with_target`")

    @abstractmethod
    def over_ns(self) -> int:
        """Return when the effect is over. For a lasting fault, return when it begins."""
        raise NotImplementedError(f"{type(self).__name__} must define `over_ns`")

    def is_lasting(self) -> bool:
        """Tell whether this fault lasts until another mutation ends it."""
        return False

    def end(self, _at_ns: int, _scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the mutations that end this fault at the given time. Only a lasting fault has any."""
        return ()

    def is_end(self, scenario: _HasRelays, /) -> bool:
        """Tell whether this mutation only ends faults, as a heal or a clock offset of 0 does."""
        # A mutation that equals its own repair already restores the normal state.
        return self in self.end(self.at_ns, scenario)


# --- what a mutation hits --------------------------------------------------------------------------------------------


class PeerMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits one peer, whose host kind must accept it. The engine applies it."""

    if TYPE_CHECKING:
        peer: str

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peer."""
        return (self.peer,)

    def _with_target(self, peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peer=peer)


class LinkMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits some links. Each `Link` applies it."""

    if TYPE_CHECKING:
        links: tuple[LinkRef, ...]

    def peers_hit(self) -> tuple[str, ...]:
        """Return both ends of each link."""
        return tuple([end for link in self.links for end in (link.source, link.target)])

    def _with_target(self, _peer: str, _cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, links=links)


class NetworkMutation(BaseMutation, frozen=True, kw_only=True):
    """Hits the whole network, or a relay."""

    def peers_hit(self) -> tuple[str, ...]:
        """Return no peer."""
        return ()

    def _with_target(self, _peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return self


# --- how a mutation ends ---------------------------------------------------------------------------------------------


class TimedFault(BaseMutation, frozen=True, kw_only=True):
    """Ends by itself after `duration_ns`."""

    if TYPE_CHECKING:
        duration_ns: int

    def over_ns(self) -> int:
        """Return the end of the duration, plus any `delay_ns`: a delay may begin at the last moment."""
        delay_ns: int = getattr(self, "delay_ns", 0)
        return self.at_ns + self.duration_ns + delay_ns


class LastingFault(BaseMutation, frozen=True, kw_only=True):
    """Lasts until another mutation ends it."""

    def over_ns(self) -> int:
        """Return when the fault begins, because it does not know when it will be ended."""
        return self.at_ns

    def is_lasting(self) -> bool:
        """Return True."""
        return True

    @abstractmethod
    def end(self, at_ns: int, scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the mutations that end this fault at `at_ns`."""
        raise NotImplementedError(f"{type(self).__name__} must define `end`")


class Recovery(BaseMutation, frozen=True, kw_only=True):
    """Only ends lasting faults."""

    def over_ns(self) -> int:
        """Return `at_ns`, because a recovery takes no time."""
        return self.at_ns

    def is_end(self, _scenario: _HasRelays, /) -> bool:
        """Return True."""
        return True


# --- families that answer both questions -----------------------------------------------------------------------------


class PolicyMutation(LinkMutation, TimedFault, frozen=True, kw_only=True):
    """Changes the policy of its links for a while."""

    @abstractmethod
    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active."""
        raise NotImplementedError(f"{type(self).__name__} must define `changed`")


class HostFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """A fault that the host reads from `HostContext.faults`, so it also reaches a process that starts later."""


class DiskFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """A fault of a peer's disk."""


MachineFault = HostFault | DiskFault
"""A fault that lasts on a machine whether or not a process runs there, so it can cover the start of a program."""


class Cut(LastingFault, frozen=True, kw_only=True):
    """The family of faults that separate two groups of peers."""

    if TYPE_CHECKING:
        peers_a: tuple[str, ...]
        peers_b: tuple[str, ...]

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers on both sides."""
        return (*self.peers_a, *self.peers_b)

    def _with_target(self, _peer: str, cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peers_a=(cut.source,), peers_b=(cut.target,))

    def end(self, at_ns: int, _scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return a heal, which ends all other cuts too."""
        return (Heal(at_ns=at_ns),)


class PeerStop(PeerMutation, LastingFault, frozen=True, kw_only=True):
    """The family of faults that take a peer down."""

    def end(self, at_ns: int, _scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the restart of the peer."""
        return (PeerResurrect(at_ns=at_ns, peer=self.peer),)


class ClockFault(PeerMutation, LastingFault, frozen=True, kw_only=True):
    """The family of faults that make a peer's wall clock wrong."""

    def end(self, at_ns: int, _scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the mutations that correct both the rate and the time of the clock."""
        correct_rate = ClockDrift(at_ns=at_ns, peer=self.peer, drift_ppm=0)
        correct_time = ClockOffset(at_ns=at_ns, peer=self.peer, offset_ns=0)
        return (correct_rate, correct_time)


class _OnConnection(PeerMutation, frozen=True, kw_only=True):
    """The family of faults that hit one connection of a peer, and may name its other end."""

    if TYPE_CHECKING:
        other: str | None = None

    def peers_hit(self) -> tuple[str, ...]:
        if self.other is None:
            return (self.peer,)
        return (self.peer, self.other)


# --- the mutations ---------------------------------------------------------------------------------------------------


PowerCutKeeps = Literal["nothing", "names"]
"""Which unsynced changes survive a power cut: none, or all changes of names but no data."""


class Partition(Cut, frozen=True, kw_only=True, tag="partition"):
    """Cut the network between two groups of peers in both directions, also through relays (§5.5).

    Example:
        >>> state.inject(sim.fault.Partition(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.call("b", "get", "x").ok, state.call("c", "get", "x").ok
        (False, True)
    """

    peers_a: tuple[str, ...]
    peers_b: tuple[str, ...]


class Heal(NetworkMutation, Recovery, frozen=True, kw_only=True, tag="heal"):
    """End all partitions and one-way cuts (§5.5).

    In a property without it, a cut lasts until the quiet phase.

    Example:
        >>> state.inject(sim.fault.Partition(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.inject(sim.fault.Heal(at_ns=1 * S))
        >>> state.advance(1_000)
        >>> state.call("b", "get", "x").ok
        True
    """


class LatencySpike(LinkMutation, TimedFault, frozen=True, kw_only=True, tag="latency_spike"):
    """Multiply the latency and the jitter of some links by `factor_x100 / 100` for `duration_ns` (§5.5).

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> spike = sim.fault.LatencySpike(at_ns=0, links=links, factor_x100=9_000, duration_ns=S)
        >>> state.inject(spike)
        >>> state.call("b", "get", "x").ok, state.now_ns // MS
        (True, 92)
    """

    links: tuple[LinkRef, ...]
    factor_x100: int
    duration_ns: int


class LossBurst(PolicyMutation, frozen=True, kw_only=True, tag="loss_burst"):
    """Drop each message on some links with probability `prob_ppm` for `duration_ns` (§5.5).

    Example:
        >>> replies = (sim.scenario.LinkRef(source="a", target="b"),)
        >>> burst = sim.fault.LossBurst(at_ns=0, links=replies, prob_ppm=10**6, duration_ns=S)
        >>> state.inject(burst)
        >>> state.call("b", "put", "x", 7).outcome, state.call("c", "get", "x").result
        ('unknown', 7)
    """

    links: tuple[LinkRef, ...]
    prob_ppm: int
    duration_ns: int

    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active.

        :meta private:
        """
        return msgspec.structs.replace(policy, loss_prob_ppm=self.prob_ppm)


class BandwidthDrop(PolicyMutation, frozen=True, kw_only=True, tag="bandwidth_drop"):
    """Divide the bandwidth of some links by `factor_x100 / 100` for `duration_ns`.

    At least one byte per second remains.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> drop = sim.fault.BandwidthDrop(at_ns=0, links=links, factor_x100=10**6, duration_ns=S)
        >>> state.inject(drop)
        >>> state.call("b", "put", "x", "large" * 1_000).ok, state.now_ns // MS
        (True, 409)
    """

    links: tuple[LinkRef, ...]
    factor_x100: int
    duration_ns: int

    def changed(self, policy: LinkPolicy) -> LinkPolicy:
        """Return the policy of a link while this mutation is active.

        :meta private:
        """
        bandwidth_bps = max(1, policy.bandwidth_bps * 100 // max(1, self.factor_x100))
        return msgspec.structs.replace(policy, bandwidth_bps=bandwidth_bps)


class RelayBuffer(LinkMutation, TimedFault, frozen=True, kw_only=True, tag="relay_buffer"):
    """Delay each message on some links by at least `floor_ns` for `duration_ns` (§5.5).

    The links need no relay.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> held = sim.fault.RelayBuffer(at_ns=0, links=links, floor_ns=300 * MS, duration_ns=S)
        >>> state.inject(held)
        >>> state.call("b", "get", "x").ok, state.now_ns // MS
        (True, 302)
    """

    links: tuple[LinkRef, ...]
    floor_ns: int
    duration_ns: int

    def over_ns(self) -> int:
        """Return when a message that was sent at the last moment has been held for long enough."""
        return self.at_ns + self.duration_ns + self.floor_ns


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


class RelayKill(NetworkMutation, LastingFault, frozen=True, kw_only=True, tag="relay_kill"):
    """Stop a relay. Messages in its queues or on their way to it are lost (§5.5).

    Example:
        >>> state.inject(sim.fault.RelayKill(at_ns=0, relay="R"))
        >>> state.call("b", "get", "x").ok, state.call("c", "get", "x").ok
        (True, False)
    """

    relay: str

    def end(self, at_ns: int, _scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the restart of the relay."""
        return (RelayBoot(at_ns=at_ns, relay=self.relay),)


class RelayBoot(NetworkMutation, Recovery, frozen=True, kw_only=True, tag="relay_boot"):
    """Restart a relay, with a cold-start penalty. On a running relay only the penalty applies again.

    Example:
        >>> state.inject(sim.fault.RelayKill(at_ns=0, relay="R"))
        >>> state.inject(sim.fault.RelayBoot(at_ns=100 * MS, relay="R"))
        >>> state.advance(200)
        >>> state.call("c", "get", "x").ok
        True
    """

    relay: str


class RelayCapacityChange(NetworkMutation, LastingFault, frozen=True, kw_only=True, tag="relay_capacity_change"):
    """Change a relay's limits for messages sent from now on. None leaves a limit unchanged (§5.5).

    Example:
        >>> state.inject(sim.fault.RelayCapacityChange(at_ns=0, relay="R", queue_depth_bytes=200))
        >>> state.call("c", "put", "x", "small").ok, state.call("c", "put", "x", "large" * 99).ok
        (True, False)
    """

    relay: str
    ingress_capacity_bps: int | None = None
    egress_capacity_bps_per_link: int | None = None
    queue_depth_bytes: int | None = None

    def end(self, at_ns: int, scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the change back to the limits that the scenario declares."""
        (declared,) = [relay for relay in scenario.relays if relay.id == self.relay]
        change_back = RelayCapacityChange(
            at_ns=at_ns,
            relay=declared.id,
            ingress_capacity_bps=declared.ingress_capacity_bps,
            egress_capacity_bps_per_link=declared.egress_capacity_bps_per_link,
            queue_depth_bytes=declared.queue_depth_bytes,
        )
        return (change_back,)

    def is_end(self, scenario: _HasRelays, /) -> bool:
        """Tell whether each limit that this change sets is the declared one."""
        (change_back,) = self.end(self.at_ns, scenario)
        return all(getattr(self, field) in (None, getattr(change_back, field)) for field in self.__struct_fields__)


class RelayPeerConnDown(
    TimedFault, frozen=True, kw_only=True, tag="relay_peer_conn_down", rename={"source": "from", "target": "to"}
):
    """Make a relay refuse the messages from `source` to `target` for `duration_ns`; 0 means permanently.

    Example:
        >>> state.inject(sim.fault.RelayPeerConnDown(at_ns=0, relay="R", source="a", target="c"))
        >>> state.call("c", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', 7)
    """

    relay: str
    source: str
    target: str
    duration_ns: int = 0

    def peers_hit(self) -> tuple[str, ...]:
        """Return the sender and the receiver."""
        return (self.source, self.target)

    def _with_target(self, _peer: str, cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, source=cut.source, target=cut.target)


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


class PeerSlow(PeerMutation, TimedFault, frozen=True, kw_only=True, tag="peer_slow"):
    """Slow down a peer's local work by `factor_x100 / 100` for `duration_ns`.

    The host receives `SlowedDown`, so its host kind must accept this.

    Example:
        >>> half_speed = sim.fault.PeerSlow(at_ns=S, peer="a", factor_x100=200, duration_ns=5 * S)
    """

    peer: str
    factor_x100: int
    duration_ns: int


class Stall(HostFault, frozen=True, kw_only=True, tag="stall"):
    """Suspend a program's threads and event loops mid-execution, during `duration_ns`.

    At each possible stopping point, they stall with probability `prob_ppm`, for at most `delay_ns`.
    With `line` there is only one stall, which lasts exactly `delay_ns`.

    Example:
        >>> stalls = sim.fault.Stall(  # at one point in ten, for up to 250 ms
        ...     at_ns=0, peer="api", duration_ns=5 * S, delay_ns=250 * MS, prob_ppm=100_000
        ... )
    """

    peer: str
    duration_ns: int
    delay_ns: int
    prob_ppm: int | None = None
    line: str | None = None
    """`FILE in FUNCTION: CODE`, as in the `ProgramStalled` event.

    It has no line number, because a fix moves lines.
    """
    nth: int | None = None
    """Which point on that line stalls, counted from `at_ns`. None for the first."""
    total_ns: int | None = None
    """The maximum total stall time per process; drawn stalls are shortened to fit. None for no limit."""
    exclusive: bool = False
    """With `line`: points do not count while another stall of the process lasts, so all other threads run during this one."""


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

    def is_lasting(self) -> bool:
        """Tell whether the peer stays down. It keeps running if only a child dies."""
        return not self.only_child

    def end(self, at_ns: int, scenario: _HasRelays, /) -> tuple["Mutation", ...]:
        """Return the restart of the peer, unless only a child dies."""
        if self.only_child:
            return ()
        return super().end(at_ns, scenario)


class ProcessSignal(PeerStop, frozen=True, kw_only=True, tag="process_signal"):
    """Send SIGTERM to a peer's process.

    Example:
        >>> stop = sim.fault.ProcessSignal(at_ns=2 * S, peer="worker")
        >>> docker_stop = sim.fault.ProcessSignal(at_ns=2 * S, peer="worker", grace_ns=10 * S)
    """

    peer: str
    grace_ns: int | None = None
    """Send SIGKILL if the process is still running after this time. None to wait forever."""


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


class DuplicateBurst(LinkMutation, TimedFault, frozen=True, kw_only=True, tag="duplicate_burst"):
    """Deliver each message on some links twice, with the probability `prob_ppm`, for `duration_ns`.

    Example:
        >>> links = (sim.scenario.LinkRef(source="b", target="a"),)
        >>> twice = sim.fault.DuplicateBurst(at_ns=0, links=links, prob_ppm=10**6, duration_ns=S)
        >>> run = sim.simulate(replace(scenario, mutations=(twice, *scenario.mutations)))
        >>> len(run.trace.of_kind("Stored"))  # of one put
        2
    """

    links: tuple[LinkRef, ...]
    prob_ppm: int
    duration_ns: int


class OneWayCut(Cut, frozen=True, kw_only=True, tag="one_way_cut"):
    """Cut the network from `peers_a` to `peers_b`, also through relays. The other direction stays open.

    Example:
        >>> state.inject(sim.fault.OneWayCut(at_ns=0, peers_a=("a",), peers_b=("b",)))
        >>> state.call("b", "put", "x", 7).outcome, state.call("c", "get", "x").result
        ('unknown', 7)
    """

    peers_a: tuple[str, ...]
    peers_b: tuple[str, ...]


class Restart(BaseMutation, frozen=True, kw_only=True, tag="restart"):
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

    @property
    def total_ns(self) -> int:
        """The time from the first kill until the last peer is back."""
        return len(self.peers) * (self.down_ns + self.gap_ns) - self.gap_ns

    def steps(self) -> tuple["PeerKill | PeerResurrect", ...]:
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

    def _with_target(self, peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peers=(peer,), gap_ns=0)

    def over_ns(self) -> int:
        """Return when the last peer is back."""
        return self.at_ns + self.total_ns


class DiskCrash(DiskFault, frozen=True, kw_only=True, tag="disk_crash"):
    """Cut a peer's power just before its `nth` disk change within `duration_ns`.

    It restarts when that period ends.

    `kept_ppm` is the fraction of unsynced bytes that survive, which simulates a torn write.

    Example:
        >>> state.inject(sim.fault.DiskCrash(at_ns=0, peer="a", nth=3, duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', None)
    """

    peer: str
    nth: int
    duration_ns: int
    kept_ppm: int = 0


class DiskFull(DiskFault, frozen=True, kw_only=True, tag="disk_full"):
    """Refuse every write to a peer's disk for `duration_ns`, with `DiskFullError`.

    A host that does not handle the error crashes, and restarts at the end of that time.

    Example:
        >>> state.inject(sim.fault.DiskFull(at_ns=0, peer="a", duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "put", "x", 7).outcome
        ('unknown', 'ok')
    """

    peer: str
    duration_ns: int


class DiskSyncFailure(DiskFault, frozen=True, kw_only=True, tag="disk_sync_failure"):
    """Fail every sync on a peer's disk for `duration_ns`.

    As on Linux, a later sync does not save the data either.

    A host that does not handle the error crashes, and restarts at the end of that time.

    Example:
        >>> state.inject(sim.fault.DiskSyncFailure(at_ns=0, peer="a", duration_ns=500 * MS))
        >>> state.call("b", "put", "x", 7).outcome, state.call("b", "get", "x").result
        ('unknown', None)
    """

    peer: str
    duration_ns: int


class MessageLoss(NetworkMutation, TimedFault, frozen=True, kw_only=True, tag="message_loss"):
    """Drop every message of one kind that is sent within `duration_ns`.

    Example:
        >>> state.inject(sim.fault.MessageLoss(at_ns=0, message_kind="put", duration_ns=5 * S))
        >>> state.call("b", "put", "x", 7).ok, state.call("b", "get", "x").ok
        (False, True)
    """

    message_kind: str
    duration_ns: int


class MessageDelay(NetworkMutation, TimedFault, frozen=True, kw_only=True, tag="message_delay"):
    """Add `delay_ns` to every message of one kind that is sent within `duration_ns`, so that others overtake it.

    Example:
        >>> late = sim.fault.MessageDelay(at_ns=0, message_kind="put", delay_ns=S, duration_ns=S)
        >>> state.inject(late)
        >>> put = state.submit("b", "put", "x", 7)
        >>> state.call("c", "get", "x").result is None
        True
    """

    message_kind: str
    delay_ns: int
    duration_ns: int


class ConnectionReset(_OnConnection, frozen=True, kw_only=True, tag="connection_reset"):
    """Reset one of a program's TCP connections at both ends, as a firewall would.

    Example:
        >>> second_oldest = sim.fault.ConnectionReset(at_ns=2 * S, peer="api", connection=1)
    """

    peer: str
    connection: int = 0
    """Its index among the open connections to other peers, oldest first, modulo their number."""
    other: str | None = None
    """Count only connections to this peer. If a request triggers the fault, only its connection counts."""
    port: int | None = None
    """Only the connections with this port at one end count."""
    late_ns: int | None = None
    """Only the other end sees the reset at once.

    Its data in flight reaches `peer` after this time, as through a proxy.
    """

    def over_ns(self) -> int:
        """Return when both ends have seen the reset."""
        return self.at_ns + (self.late_ns or 0)


class ConnectionDrop(_OnConnection, TimedFault, frozen=True, kw_only=True, tag="connection_drop"):
    """Drop all packets on one of a program's TCP connections for `duration_ns`. The others still work.

    Example:
        >>> silent = sim.fault.ConnectionDrop(at_ns=2 * S, peer="api", duration_ns=30 * S)
    """

    peer: str
    duration_ns: int
    connection: int = 0
    """`connection`, `other` and `port` select the connection, as in `ConnectionReset`."""
    other: str | None = None
    port: int | None = None


class DnsFailure(HostFault, frozen=True, kw_only=True, tag="dns_failure"):
    """Fail a program's DNS lookups of other peers for `duration_ns`.

    Example:
        >>> while_it_starts = sim.fault.DnsFailure(at_ns=0, peer="api", duration_ns=3 * S)
    """

    peer: str
    duration_ns: int


class DnsDelay(HostFault, frozen=True, kw_only=True, tag="dns_delay"):
    """Make a program's DNS lookups of other peers take `delay_ns`, for `duration_ns`.

    Example:
        >>> slow = sim.fault.DnsDelay(at_ns=0, peer="api", delay_ns=5 * S, duration_ns=60 * S)
    """

    peer: str
    delay_ns: int
    duration_ns: int


class SlowDisk(DiskFault, frozen=True, kw_only=True, tag="slow_disk"):
    """Add `delay_ns` to each sync that a program or an executable begins within `duration_ns`.

    The data is not durable until the sync returns.

    Example:
        >>> slow = sim.fault.SlowDisk(at_ns=0, peer="db", delay_ns=500 * MS, duration_ns=5 * S)
    """

    peer: str
    delay_ns: int
    duration_ns: int


class DiskCorruption(DiskFault, frozen=True, kw_only=True, tag="disk_corruption"):
    """Power off a peer for `duration_ns`, and meanwhile flip a bit in one of its files, or truncate the file.

    Correct code may refuse to run afterwards, so this is never a default fault.

    Example:
        >>> class Saver(sim.Node):
        ...     def on_start(self):
        ...         if self.disk.list():
        ...             self.record("Recovered", balance=int(self.disk.read("balance")))
        ...         sim.host.write_atomically(self.disk, "balance", b"500")
        >>> show(Saver, sim.fault.DiskCorruption(at_ns=100 * MS, peer="a", duration_ns=100 * MS))
        100 ms, a: {'kind': 'FileCorrupted', 'file': 'balance', 'offset': 0, 'truncates': False}
        200 ms, a: {'kind': 'Recovered', 'balance': 400}
    """

    peer: str
    duration_ns: int
    file: int = 0
    """Its index among the peer's files that hold data, sorted by name, modulo their number."""
    position_ppm: int = 0
    """Where the damage is, as a share of the file's size without trailing zeros."""
    truncates: bool = False
    """Cut the file off at that byte, instead of flipping the byte's lowest bit."""


ConnectionFault = ConnectionReset | ConnectionDrop
"""A fault of one open connection. The host receives it as a message."""


class GiveCommand(PeerMutation, frozen=True, kw_only=True, tag="command"):
    """Give a peer a `Command`, as its user would. This is workload, not a fault.

    `key` and `argument` are JSON values without floats. TOML has no null: inside a list or a table,
    write `{"$null": True}`.

    Example:
        >>> put = sim.fault.GiveCommand(at_ns=0, peer="c", call="put", key="y", argument=[1, 2])
        >>> run = sim.simulate(replace(scenario, mutations=(put,)))
        >>> run.trace.of_kind("Stored")[0].event
        {'kind': 'Stored', 'key': 'y', 'value': [1, 2]}
    """

    peer: str
    call: str
    key: Any = None
    argument: Any = None

    def __hash__(self) -> int:
        return self.at_ns  # `key` and `argument` may be lists

    def over_ns(self) -> int:
        """Return `at_ns`, because giving a command takes no time."""
        return self.at_ns


_NULL: Final = "$null"


def to_toml_value(value: Any) -> Any:
    """Convert a JSON value to its form in a scenario file, with sorted keys.

    TOML has no null, so a nested None becomes `{"$null": True}`. A top-level None is returned
    unchanged, because the file simply omits that field.
    """

    def convert_nested(item: Any) -> Any:
        return {_NULL: True} if item is None else to_toml_value(item)

    if isinstance(value, Mapping):
        return {name: convert_nested(value[name]) for name in sorted(value)}
    if isinstance(value, list | tuple):
        return [convert_nested(item) for item in value]
    return value


def from_toml_value(value: Any) -> Any:
    """Undo `to_toml_value`. The result is a deep copy."""
    if isinstance(value, dict):
        if value == {_NULL: True}:
            return None
        return {name: from_toml_value(item) for name, item in value.items()}
    if isinstance(value, list):
        return [from_toml_value(item) for item in value]
    return value


Mutation = (
    Partition
    | Heal
    | LatencySpike
    | LossBurst
    | RelayBuffer
    | PeerKill
    | PeerResurrect
    | WorkerExit
    | RelayKill
    | RelayBoot
    | RelayCapacityChange
    | RelayPeerConnDown
    | PeerPause
    | PeerSlow
    | Stall
    | ProcessExit
    | ProcessSignal
    | ClockOffset
    | ClockDrift
    | DuplicateBurst
    | BandwidthDrop
    | OneWayCut
    | Restart
    | DiskCrash
    | DiskFull
    | DiskSyncFailure
    | MessageLoss
    | MessageDelay
    | ConnectionReset
    | ConnectionDrop
    | DnsFailure
    | DnsDelay
    | SlowDisk
    | DiskCorruption
    | GiveCommand
)
"""Any fault or command.

Example:
    >>> script: list[sim.fault.Mutation] = [sim.fault.PeerKill(at_ns=0, peer="a")]
"""

MUTATION_TYPES: Final[tuple[type[Mutation], ...]] = get_args(Mutation)

FAULT_TYPES: Final[Mapping[str, type[Mutation]]] = {cls.kind: cls for cls in MUTATION_TYPES if cls is not GiveCommand}
"""The class of each fault kind.

Searches draw kinds in this order, so reordering `Mutation` changes what a seed finds.
"""


def kinds_in(*families: type) -> tuple[str, ...]:
    """Return the kinds of some classes or whole families, in the given order and without duplicates."""
    kinds = [cls.kind for family in families for cls in MUTATION_TYPES if issubclass(cls, family)]
    return tuple(dict.fromkeys(kinds))


def kills_child(fault: Mutation) -> bool:
    """Tell whether a fault kills one child process, and leaves its peer running."""
    return isinstance(fault, ProcessExit) and bool(fault.only_child)


def kind_of(value: msgspec.Struct) -> str:
    """Return the snake_case kind of a mutation or an assertion."""
    tag = value.__struct_config__.tag
    if isinstance(tag, str):
        return tag
    return str(value.kind)  # type: ignore[attr-defined]  # a user's check has a `kind` field instead of a tag


def as_table(value: msgspec.Struct) -> dict[str, Any]:
    """Return a mutation or an assertion as plain data: `at_ns` (if any), `kind`, then its parameters; None is omitted."""
    table: dict[str, Any] = {key: item for key, item in msgspec.to_builtins(value).items() if item is not None}
    head = {key: table.pop(key) for key in ("at_ns", "kind") if key in table}
    # A user's check has no tag, and keeps its parameters in a nested table, which is flattened here.
    parameters = {} if value.__struct_config__.tag else table.pop("parameters", {})
    return head | table | parameters


# --- mutations that follow an event ----------------------------------------------------------------------------------

RECORDER: Final = "@recorder"
"""Used in place of a peer id: the peer that recorded the event."""
OTHERS: Final = "@others"
"""Used in place of a peer id: every other peer."""
SAME_KIND: Final = "@same_kind"
"""Used in place of a peer id: every other peer of the host kind that recorded the event."""


class After(msgspec.Struct, frozen=True, kw_only=True):
    """The trigger of a `sim.fault.Triggered` fault: `delay_ns` after the `nth` occurrence of `event`.

    Example:
        >>> third_write = sim.fault.After(event="Stored", nth=3, peers=("a",), delay_ns=1 * MS)
    """

    event: str
    nth: int = 1
    delay_ns: int = 0
    peers: tuple[str, ...] | None = None
    """Count only these peers' events. None for all peers."""
    until_ns: int | None = None
    """Events after this time trigger nothing. None for no limit."""
    site: Site | None = None
    """For a service test's `ProgramInteraction` events, count only visits to this site."""

    @property
    def counted(self) -> str | Site:
        """The site or, without one, the event kind that `nth` counts."""
        return self.event if self.site is None else self.site


class Triggered(msgspec.Struct, frozen=True, kw_only=True):
    """A mutation that is applied after an event. Its own `at_ns` is 0.

    In place of a peer id it may have `"@recorder"` for the peer that recorded the event. `"@others"`
    means all other peers, and `"@same_kind"` the other peers of the recorder's host kind.

    Example:
        >>> crash = sim.fault.Triggered(
        ...     after=sim.fault.After(event="Stored"),
        ...     mutation=sim.fault.Restart(at_ns=0, peers=("@recorder",), down_ns=100 * MS),
        ... )
        >>> sim.simulate(replace(scenario, triggered=(crash,))).verdicts[0].outcome
        'Pass'
    """

    after: After
    mutation: Mutation


def mutation_of(fault: Mutation | Triggered) -> Mutation:
    """Return the mutation of a fault, whether it follows an event or not."""
    return fault.mutation if isinstance(fault, Triggered) else fault


def resolve_targets(mutation: Mutation, at_ns: int, recorder: str, kinds: Mapping[str, str]) -> tuple[Mutation, ...]:
    """Replace the placeholders in a triggered mutation with peer ids, and set its time.

    Args:
        mutation: May contain `RECORDER`, `OTHERS` or `SAME_KIND` in place of peer ids.
        at_ns: When the resulting mutations take effect.
        recorder: The peer that recorded the event.
        kinds: The host kind of every declared peer.
    """
    others = tuple([peer for peer in kinds if peer != recorder])
    same_kind = tuple([peer for peer in others if kinds[peer] == kinds[recorder]])
    placeholders = {RECORDER: (recorder,), OTHERS: others, SAME_KIND: same_kind}
    changed: dict[str, Any] = {"at_ns": at_ns}
    if isinstance(mutation, ClockOffset):  # a clock never shows a time before 0
        changed["offset_ns"] = max(-at_ns, mutation.offset_ns)
    if isinstance(mutation, ConnectionFault) and mutation.other == RECORDER:
        changed["other"] = recorder
    return expand_groups(msgspec.structs.replace(mutation, **changed), placeholders)


def expand_groups(mutation: Mutation, groups: Mapping[str, Sequence[str]]) -> tuple[Mutation, ...]:
    """Replace each name of a group, such as a placeholder or a service, with the ids of its peers.

    A mutation with a single `peer` field gives one copy per peer of the group. The result is empty
    if nothing is left to target.
    """
    changed: dict[str, Any] = {}
    for name in mutation.__struct_fields__:
        value = getattr(mutation, name)
        if isinstance(value, tuple):  # every tuple field lists peers or links
            targets = [target for item in value for target in _expand(item, groups)]
            if not targets:
                return ()
            changed[name] = tuple(dict.fromkeys(targets))
    if isinstance(mutation, Cut):  # a peer cannot be on both sides
        changed["peers_b"] = tuple([peer for peer in changed["peers_b"] if peer not in changed["peers_a"]])
        if not changed["peers_b"]:
            return ()
    peer = getattr(mutation, "peer", None)
    if peer is None:
        return (msgspec.structs.replace(mutation, **changed),)
    return tuple([msgspec.structs.replace(mutation, **changed, peer=target) for target in groups.get(peer, (peer,))])


def _expand(item: str | LinkRef, groups: Mapping[str, Sequence[str]]) -> Iterable[str | LinkRef]:
    """Return the concrete ids or links for a peer id or link that may name a group."""
    if isinstance(item, str):
        return groups.get(item, (item,))
    sources = groups.get(item.source, (item.source,))
    targets = groups.get(item.target, (item.target,))
    return [LinkRef(source=source, target=target) for source in sources for target in targets if source != target]
