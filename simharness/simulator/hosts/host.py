"""The contract between the engine and a *host*, the code that runs on one simulated peer (§6.1).

A host is a state machine without network I/O of its own. Its kind (see `kind.py`) builds it from a
`HostContext`. The engine then calls `tick` periodically, and `recv` for each `HostMessage`. Both
return actions, such as `Send`, which the engine carries out. Most users subclass `Node` rather
than implement `Host` directly.

In the examples, `show` runs a host on the two peers `a` and `b`, and prints their events.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal, Protocol

import msgspec

from simharness.simulator.disk.interface import Disk
from simharness.simulator.rng.streams import HostRng
from simharness.simulator.scenario.faults.notices import ChildKilled, ProcessExited, TerminationRequested, WorkerExited
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import PeerDecl

# --- what reaches `recv` -------------------------------------------------------------------------------------------


class Received(msgspec.Struct, frozen=True, gc=False):
    """A message from another peer.

    Example:
        >>> def recv(self, message, now_ns):
        ...     return [sim.host.Send(message.sender, {"kind": "pong"})]
        >>> recv(None, sim.host.Received({"kind": "ping"}, sender="a"), now_ns=0)  # in a unit test
        [Send(to='a', message={'kind': 'pong'}, wire=None)]
    """

    message: Any
    """The decoded message, in the host kind's own type."""
    sender: str = ""
    """The sender's peer id, even if a relay forwarded the message.

    It is not part of the payload and costs no bandwidth.
    """


class TimerFired(msgspec.Struct, frozen=True, gc=False):
    """The timer set by `ScheduleTimer` with this `token` is due.

    Timers cannot be cancelled; ignore the token instead.

    Example:
        >>> def recv(self, message, now_ns):
        ...     if isinstance(message, sim.host.TimerFired) and message.token == self.latest_token:
        ...         return [sim.host.RecordEvent({"kind": "TimedOut"})]
        ...     return []
    """

    token: int


class SendFailed(msgspec.Struct, frozen=True, gc=False):
    """The network refused a message to the peer `to`. `reason` says why, such as `partitioned` or `lossy`.

    Example:
        >>> class Sender(sim.Node):
        ...     def do_send(self, command):
        ...         self.send("b", "hello")
        ...
        ...     def handle_notice(self, notice: sim.host.SendFailed):
        ...         self.record("NotSent", to=notice.to, reason=notice.reason)
        >>> cut = sim.fault.OneWayCut(at_ns=0, peers_a=("a",), peers_b=("b",))
        >>> show(Sender, cut, sim.fault.GiveCommand(at_ns=100 * MS, peer="a", call="send"))
        100 ms, a: {'kind': 'DropOnSend', 'from': 'a', 'to': 'b', 'reason': 'partitioned'}
        100 ms, a: {'kind': 'NotSent', 'to': 'b', 'reason': 'partitioned'}
    """

    to: str
    reason: str


class SlowedDown(msgspec.Struct, frozen=True, gc=False):
    """Local work now takes `factor_x100 / 100` times as long.

    Only host kinds that accept `PeerSlow` receive it.

    Example:
        >>> class Worker(sim.Node):
        ...     def handle_notice(self, notice):
        ...         self.record("JobTime", ms=20 * notice.factor_x100 // 100)
        >>> WORKER = sim.JsonKind("example:WORKER", Worker)
        >>> WORKER.accepts += (sim.fault.PeerSlow,)
        >>> show(WORKER, sim.fault.PeerSlow(at_ns=S // 2, peer="a", factor_x100=300, duration_ns=MS))
        500 ms, a: {'kind': 'JobTime', 'ms': 60}
        501 ms, a: {'kind': 'JobTime', 'ms': 20}
    """

    factor_x100: int


class Command(msgspec.Struct, frozen=True):
    """A command from a rule or scenario file. The host replies with an `Answer`, immediately or later.

    Example:
        >>> class Cache(sim.Node):
        ...     def do_get(self, command):
        ...         self.answer(command, {"x": 7}.get(command.key))
        >>> show(Cache, sim.fault.GiveCommand(at_ns=0, peer="a", call="get", key="x"))
        0 ms, a: {'kind': 'Operation', 'type': 'ok', 'id': 'command 0', 'result': 7}
    """

    id: int
    """Its number, which is unique in the run."""
    call: str
    key: Any = None
    argument: Any = None


HostMessage = (
    Received
    | Command
    | TimerFired
    | SendFailed
    | WorkerExited
    | SlowedDown
    | ProcessExited
    | ChildKilled
    | TerminationRequested
    | Mutation
)
"""Anything that `Host.recv` may receive: `Received`, `Command`, `TimerFired`, `SendFailed`, or a fault notice.

Example:
    >>> def recv(self, message: sim.host.HostMessage, now_ns: int) -> list[sim.host.Action]:
    ...     match message:
    ...         case sim.host.Received(message="ping", sender=sender):
    ...             return [sim.host.Send(sender, "pong")]
    ...     return []
"""


# --- what a host returns -------------------------------------------------------------------------------------------


class Wire(msgspec.Struct, frozen=True, gc=False):
    """An encoded message: its type tag and its bytes.

    Decoding depends on the tag only, never on the form of the bytes.

    Example:
        >>> SERVER.codec.encode({"kind": "ping", "number": 1})
        Wire(tag='ping', payload=b'{"kind":"ping","number":1}')
    """

    tag: str
    payload: bytes

    def __iter__(self) -> Iterator[Any]:
        """Allow `tag, payload = wire`."""
        return iter((self.tag, self.payload))


class Send(msgspec.Struct, frozen=True, gc=False):
    """Send `message` to the peer `to`.

    If the host has encoded the message already, `wire` may hold the result.

    Example:
        >>> class Hello(sim.Node):
        ...     def on_start(self):
        ...         if self.id == "a":
        ...             self.perform(sim.host.Send("b", {"kind": "hello"}))  # as `Node.send` does
        ...
        ...     def on_hello(self, sender):
        ...         self.record("Greeted", by=sender)
        >>> show(Hello)
        1 ms, b: {'kind': 'Greeted', 'by': 'a'}
    """

    to: str
    message: Any
    wire: Wire | None = None


class RecordEvent(msgspec.Struct, frozen=True, gc=False):
    """Record an event: a JSON object without floats, whose first key is `kind`.

    The engine adds time and host.

    The engine copies the object. Checks see its JSON form, with lists instead of tuples.

    Example:
        >>> class Starter:
        ...     def __init__(self, context): ...
        ...     def recv(self, message, now_ns): ...
        ...
        ...     def start(self, now_ns):
        ...         return [sim.host.RecordEvent({"kind": "Started", "term": 1})]
        >>> show(Starter)
        0 ms, a: {'kind': 'Started', 'term': 1}
        0 ms, b: {'kind': 'Started', 'term': 1}
    """

    event: dict[str, Any]


class ScheduleTimer(msgspec.Struct, frozen=True, gc=False):
    """Ask for a `TimerFired` with this `token` at the virtual time `at_ns`.

    A time in the past aborts the run.

    Example:
        >>> class Alarm:
        ...     def __init__(self, context): ...
        ...
        ...     def start(self, now_ns):
        ...         return [sim.host.ScheduleTimer(now_ns + 250 * MS, token=1)]
        ...
        ...     def recv(self, message, now_ns):
        ...         return [sim.host.RecordEvent({"kind": "Rang", "token": message.token})]
        >>> show(Alarm)
        250 ms, a: {'kind': 'Rang', 'token': 1}
        250 ms, b: {'kind': 'Rang', 'token': 1}
    """

    at_ns: int
    token: int


class Halt(msgspec.Struct, frozen=True, gc=False):
    """Stop the host, until a `sim.fault.PeerResurrect` starts it again.

    If `tick` returns it, ticks stop but `recv` is still called: the process has ended, and its
    machine still runs. If `recv` returns it, `recv` stops too, unless the host kind has no ticks.

    Example:
        >>> class Batch:
        ...     def __init__(self, context): ...
        ...     def recv(self, message, now_ns): ...
        ...
        ...     def tick(self, now_ns):
        ...         return [sim.host.RecordEvent({"kind": "Done"}), sim.host.Halt()]
        >>> show(Batch)
        16 ms, a: {'kind': 'Done'}
        16 ms, a: {'kind': 'HostHalted'}
        26 ms, b: {'kind': 'Done'}
        26 ms, b: {'kind': 'HostHalted'}
    """


class Answer(msgspec.Struct, frozen=True):
    """The answer to the `Command` with this `id`.

    It is both a host action and the result of `SimulationMachine.call`.

    Only the first answer is recorded. A host may repeat it, and `unknown` contradicts nothing. But
    `ok` and `fail` for one command abort the run, and so does `ok` with two results.

    Example:
        >>> answer = state.call("b", "get", "x")
        >>> assert not answer.ok or answer.result is None  # a result counts only if it is ok
        >>> answer
        Answer(id=0, result=None, outcome='ok')
    """

    id: int
    result: Any = None
    """A JSON value without floats."""
    outcome: Literal["ok", "fail", "unknown"] = "ok"
    """`fail` if the command definitely had no effect; `unknown` if it may have had one, or still may."""

    @property
    def ok(self) -> bool:
        """Whether the command took effect, in which case `result` is valid."""
        return self.outcome == "ok"


Action = Send | RecordEvent | Answer | ScheduleTimer | Halt
"""Anything that a `Host` may return: `Send`, `RecordEvent`, `Answer`, `ScheduleTimer` or `Halt`.

Actions take effect in order.

Example:
    >>> def tick(self, now_ns: int) -> list[sim.host.Action]:
    ...     return [sim.host.Send("b", "goodbye"), sim.host.RecordEvent({"kind": "Left"}), sim.host.Halt()]
"""


class Host(Protocol):
    """The interface of a peer's code. The engine passes time and messages in, and the host returns actions.

    A host uses only the clock and the rng of its `HostContext`. It reads no socket, file or global
    variable.

    A host may also have:

    - `start(now_ns: int) -> Sequence[Action]`: the first call of an instance, at time 0 or when it is
      rebuilt;
    - `idle_ticks: IdleTicks`: tells the engine which ticks it may skip;
    - `last_events(now_ns: int, *, is_killed: bool) -> Sequence[RecordEvent]`: called before a kill of
      the peer, and at the end of the run;
    - `hold_input() -> None` and `release_input(now_ns: int) -> Sequence[Action]`: called before and
      after the calls that a pause has delayed, so that the host can act on all of them at once;
    - `close() -> None`: the last call, which frees resources. It comes when the peer is killed or
      rebuilt, and when the run ends, even with an error. A closed host is never used again:
      `peer_resurrect` builds a fresh one.

    `start`, `tick` and `recv` may be generators. Each action then takes effect when it is yielded, so
    a crash later in the call does not lose it.

    Example:
        >>> class Gossip:  # JsonKind adds `id`, `kind_tag` and `snapshot`
        ...     def __init__(self, context):
        ...         self.news = ["rumour"] if context.host_id == "a" else []
        ...
        ...     def tick(self, now_ns):
        ...         return [sim.host.Send("b", self.news.pop())] if self.news else []
        ...
        ...     def recv(self, message, now_ns):
        ...         return [sim.host.RecordEvent({"kind": "Heard", "text": message.message})]
        >>> show(Gossip)
        17 ms, b: {'kind': 'Heard', 'text': 'rumour'}
    """

    @property
    def id(self) -> str:
        """The peer's id."""

    @property
    def kind_tag(self) -> str:
        """The host kind's tag."""

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Handle a tick at `now_ns`."""

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Handle a message, command, timer or notice at `now_ns`."""

    def snapshot(self) -> bytes:
        """Return the host's state as one JSON object; it may contain no time other than those passed to `tick` and `recv`."""


class Codec(Protocol):
    """Converts a host kind's messages to bytes and back (§3.3). `decode` must invert `encode`.

    A codec may also define `describe(message: Any, peers: Sequence[str]) -> str`, which labels a
    message in run diagrams if its fields alone are hard to read. `peers` are the ids of all peers.

    If a message can only be read together with others, the codec has
    `read_messages(messages, configs)` instead. It sets the `reading` of all messages sent to host
    kinds with that codec class. `configs` holds each peer's `kind_config`.

    Example:
        >>> class CounterCodec:
        ...     def encode(self, message):
        ...         return sim.extension.Wire("count", message.to_bytes(4, "big"))
        ...
        ...     def decode(self, wire):
        ...         if wire.tag != "count" or len(wire.payload) != 4:
        ...             raise ValueError(f"not a count: {wire}")
        ...         return int.from_bytes(wire.payload, "big")
        ...
        ...     def frame_overhead(self, tag):
        ...         return 28  # the headers of IP and UDP
        >>> CounterCodec().decode(CounterCodec().encode(7))
        7
    """

    def encode(self, message: Any) -> Wire:
        """Encode a message."""

    def decode(self, wire: Wire) -> Any:
        """Decode by tag.

        Raises:
            ValueError: If the tag is unknown or the bytes are not such a message; the engine aborts
                the run.
        """

    def frame_overhead(self, tag: str) -> int:
        """Return how many bytes the transport adds to the payload."""


class Clock:
    """A machine's two clocks. Hosts access them as `HostContext.clock`.

    Example:
        >>> class Stamper(sim.Node):
        ...     def do_stamp(self, command):
        ...         clock = self.context.clock
        ...         self.record("Stamp", steady_ms=clock.now_ns // MS, wall_ms=clock.wall_ns // MS)
        >>> back = sim.fault.ClockOffset(at_ns=400 * MS, peer="a", offset_ns=-300 * MS)
        >>> show(Stamper, back, sim.fault.GiveCommand(at_ns=500 * MS, peer="a", call="stamp"))
        500 ms, a: {'kind': 'Stamp', 'steady_ms': 500, 'wall_ms': 200}
    """

    def __init__(self, steady: Callable[[], int], wall: Callable[[], int] | None = None) -> None:
        self._steady = steady
        self._wall = wall or steady

    @property
    def now_ns(self) -> int:
        """Monotonic time. It never jumps, so use it for timeouts.

        `tick` and `recv` receive the same time, unless the host kind sets `uses_wall_clock`.
        """
        return self._steady()

    @property
    def wall_ns(self) -> int:
        """Wall time. `ClockOffset` sets it, and `ClockDrift` changes its rate."""
        return self._wall()


class HostContext(msgspec.Struct, frozen=True, kw_only=True):
    """The argument of a host's constructor: its identity, configuration, random numbers, disk and clocks.

    Example:
        >>> class Peer(sim.Node):
        ...     def __init__(self, context):
        ...         super().__init__(context)
        ...         others = [peer.id for peer in context.peers if peer.id != context.host_id]
        ...         self.record("Built", others=others, instance=context.instance)
        >>> show(Peer, sim.fault.Restart(at_ns=100 * MS, peers=("a",), down_ns=100 * MS))
        0 ms, a: {'kind': 'Built', 'others': ['b'], 'instance': 0}
        0 ms, b: {'kind': 'Built', 'others': ['a'], 'instance': 0}
        200 ms, a: {'kind': 'Built', 'others': ['b'], 'instance': 1}
    """

    host_id: str
    """The peer id."""
    config: dict[str, Any]
    """Its `kind_config`, including the host kind's defaults."""
    initial_state: str
    """Its initial state, such as `ready`."""
    tick_period_ns: int
    """Its tick period."""
    rng: HostRng
    """Its random number generator."""
    peers: tuple[PeerDecl, ...]
    """Every declared peer, this one included, in scenario order."""
    disk: Disk
    """The machine's disk. It outlives the instance; killing the peer cuts its power."""
    instance: int = 0
    """0 for the run's first instance, incremented at every rebuild."""
    clock: Clock = Clock(lambda: 0)  # immutable, so contexts can share the default
    """The machine's clocks.

    By default they always show 0, which is enough for tests that build a context by hand.
    """
    wanted_events: frozenset[str] | None = None
    """The event kinds that this run reads, or None for all. A host need not build the others."""
    faults: Sequence[Mutation] = ()
    """The faults so far that a host applies itself, including those before this instance.

    The engine appends to it.
    """
