"""`Node`: an optional base class for hosts, with handlers in place of `recv` and methods in place of actions (ruling H9)."""

from collections.abc import Callable, Mapping, Sequence
from inspect import isawaitable, isgenerator
from typing import Any, Final, Literal, cast

from simharness.model.disk import DISK_FAULT_ERRORS, raise_after
from simharness.model.host import (
    Action,
    Answer,
    Command,
    HostContext,
    HostMessage,
    Kind,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SendFailed,
    TimerFired,
    default_snapshot,
)
from simharness.model.safe_repr import shown

CommandOutcome = Literal["ok", "fail", "unknown"]

_RESERVED_KINDS: Final = ("start", "tick")
"""`on_start` and `on_tick` handle no messages."""


class Timer:
    """A callback that `Node.after` or `Node.every` has scheduled."""

    def __init__(self, callback: Callable[..., object], arguments: tuple[object, ...], period_ns: int | None) -> None:
        self.callback, self.arguments, self.period_ns = callback, arguments, period_ns
        self.due_ns = 0
        self.is_cancelled = False

    def cancel(self) -> None:
        """Stop the timer. It is not an error if the timer has fired or was cancelled before."""
        self.is_cancelled = True


class _Runtime:
    """The actions of the current call, and the timers. They are in one object, so the default snapshot leaves them out."""

    def __init__(self, now_ns: int) -> None:
        self.now_ns = now_ns
        self.actions: list[Action] = []
        self._timers: dict[int, Timer] = {}
        self._token = 0

    def run(self, now_ns: int, function: Callable[..., None], *arguments: object) -> Sequence[Action]:
        """Call a function of the node, and return the actions that it has asked for."""
        self.now_ns = now_ns
        try:
            function(*arguments)
        except DISK_FAULT_ERRORS as crash:
            return cast("Sequence[Action]", raise_after(self._take_actions(), crash))
        return self._take_actions()

    def _take_actions(self) -> list[Action]:
        actions, self.actions = self.actions, []
        return actions

    def schedule(self, timer: Timer, delay_ns: int) -> Timer:
        """Let a timer fire after a delay."""
        min_ns = 0 if timer.period_ns is None else 1
        if type(delay_ns) is not int or delay_ns < min_ns:
            raise ValueError(f"a timer needs an integer of nanoseconds, at least {min_ns}, not {shown(delay_ns)}")
        self._token += 1
        self._timers[self._token], timer.due_ns = timer, self.now_ns + delay_ns
        self.actions.append(ScheduleTimer(timer.due_ns, self._token))
        return timer

    def fire(self, token: int) -> None:
        """Run the callback of a timer, unless it is cancelled or has run."""
        timer = self._timers.pop(token, None)
        if timer is None or timer.is_cancelled:
            return
        if timer.period_ns is not None:
            self.schedule(timer, timer.period_ns)
        result = timer.callback(*timer.arguments)
        if isgenerator(result) or isawaitable(result):
            _refuse_result(timer.callback, result)

    def fire_overdue(self) -> None:
        """Fire the timers that were due while the peer was down. They exist only after a restart with `preserve_state`."""
        for _, token in sorted([(t.due_ns, token) for token, t in self._timers.items() if t.due_ns < self.now_ns]):
            self.fire(token)


class Node:
    """A base class for a host. A subclass defines handlers, and they call `send`, `after`, `record` and `answer`.

    | handler | is called |
    |---|---|
    | `on_start(self)` | first, at time 0 or after a restart |
    | `on_tick(self)` | once in each tick period |
    | `on_KIND(self, sender, **fields)` | for a message of this kind |
    | `do_CALL(self, command)` | for a `Command` with this name |

    A message or command without a handler aborts the run. Actions take effect in order, also if a fault of the disk crashes the
    host later in the same handler.

    Example:
        class Pinger(sim.Node):
            def do_ping(self, command):
                self.send(command.key, "ping", number=command.id)

            def on_ping(self, sender, number):
                self.send(sender, "pong", number=number)

            def on_pong(self, sender, number):
                self.answer(number, sender)

        PINGER = sim.JsonKind("my_project.ping:PINGER", Pinger)
    """

    def __init__(self, context: HostContext) -> None:
        self.context = context
        self.id, self.rng, self.disk = context.host_id, context.rng, context.disk
        self.kind_tag = next((peer.kind for peer in context.peers if peer.id == self.id), "")
        self.__runtime = _Runtime(context.clock.now_ns)

    def __init_subclass__(cls) -> None:
        """Refuse a subclass that replaces a method which the engine calls: its actions would be lost."""
        super().__init_subclass__()
        for name, handler in (("start", "on_start"), ("tick", "on_tick"), ("recv", "handle_message")):
            if name in cls.__dict__:
                raise TypeError(f"{cls.__name__} defines `{name}`, which `Node` needs for itself; define `{handler}`")

    # --- what handlers call ----------------------------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        """The time of the current call."""
        return self.__runtime.now_ns

    def peer_ids(self, kind: Kind | str | None = None) -> list[str]:
        """Return the ids of the peers of a kind, by default of the node's own kind. Its own id is among them."""
        tag = kind.kind_tag if isinstance(kind, Kind) else kind or self.kind_tag
        return [peer.id for peer in self.context.peers if peer.kind == tag]

    def send(self, to: str, kind: str, /, **fields: Any) -> None:
        """Send the message `{"kind": kind, **fields}`. The peer `to` handles it in `on_KIND(sender, **fields)`."""
        self.perform(Send(to, _with_kind(kind, fields)))

    def broadcast(self, kind: str, /, **fields: Any) -> None:
        """Send a message to all other peers of the node's own kind."""
        for peer in Node.peer_ids(self):
            if peer != self.id:
                self.send(peer, kind, **fields)

    def record(self, kind: str, /, **fields: Any) -> None:
        """Record an event, for checks and for the page of the run. The fields are JSON values without floats."""
        self.perform(RecordEvent(_with_kind(kind, fields)))

    def answer(self, command: Command | int, result: Any = None, outcome: CommandOutcome = "ok") -> None:
        """End a command that this node was given, or the one with this id. See `Answer`."""
        self.perform(Answer(command.id if isinstance(command, Command) else command, _copy(result), outcome))

    def reply(self, request: Mapping[str, Any], result: Any = None, outcome: CommandOutcome = "ok") -> None:
        """Send a `Client` the result of its request. Any server may do so. `fail` promises that the request never takes effect."""
        self.send(request["client"], "reply", number=request["number"], result=result, outcome=outcome)

    def redirect(self, request: Mapping[str, Any], leader: str | None = None) -> None:
        """Tell a `Client` that this server does not execute its request. It asks `leader` next, or else a random server."""
        self.send(request["client"], "redirect", number=request["number"], leader=leader)

    def after(self, delay_ns: int, callback: Callable[..., object], /, *arguments: object) -> Timer:
        """Call `callback(*arguments)` once, after `delay_ns` nanoseconds. A restart ends all timers.

        Raises:
            ValueError: If the delay is negative or no integer.
        """
        return self.__runtime.schedule(Timer(callback, arguments, None), delay_ns)

    def every(self, period_ns: int, callback: Callable[..., object], /, *arguments: object) -> Timer:
        """Call `callback(*arguments)` after each `period_ns` nanoseconds, until the timer is cancelled.

        Raises:
            ValueError: If the period is not a positive integer.
        """
        return self.__runtime.schedule(Timer(callback, arguments, period_ns), period_ns)

    def perform(self, action: Action) -> None:
        """Take any action, such as `Halt()`, or a `Send` of a message for a codec of your own."""
        self.__runtime.actions.append(action)

    # --- what a subclass may define --------------------------------------------------------------------------------

    def on_start(self) -> None:
        """Act at time 0, or after a restart. State belongs in `__init__`: an invariant may read it before this call."""

    def on_tick(self) -> None:
        """Act once in each tick period."""

    def handle_message(self, sender: str, message: Any) -> None:
        """Call the handler of a message. Replace this method if your messages are not dictionaries.

        Raises:
            TypeError: If the message has no handler.
        """
        kind = message.get("kind") if isinstance(message, dict) else None
        if not isinstance(kind, str):
            raise TypeError(f"the message {shown(message)} from {sender} has no `kind`; define `handle_message`")
        if kind in _RESERVED_KINDS:
            raise TypeError(f"`on_{kind}` handles no messages; give the message {kind!r} from {sender} another kind")
        fields = {name: value for name, value in message.items() if name != "kind"}
        handler = getattr(self, f"on_{kind}", None)
        if handler is None:
            signature = f"on_{kind}({', '.join(['self', 'sender', *fields])})"
            raise TypeError(f"{type(self).__name__} has no handler for a message from {sender}; define `{signature}`")
        _call(handler, sender, **fields)

    def handle_command(self, command: Command) -> None:
        """Call the handler of a command. Replace this method to handle all commands in one place.

        Raises:
            TypeError: If the command has no handler.
        """
        handler = getattr(self, f"do_{command.call}", None)
        if handler is None:
            signature = f"do_{command.call}(self, command)"
            raise TypeError(f"{type(self).__name__} has no handler for a command; define `{signature}`")
        _call(handler, command)

    def handle_notice(self, notice: HostMessage) -> None:
        """Handle `SendFailed`, or a fault that the kind lists in `accepts`. By default a failed send is a lost message.

        Raises:
            TypeError: If it is a fault, which would have no effect.
        """
        if not isinstance(notice, SendFailed):
            raise TypeError(f"{type(self).__name__} has no handler for {notice}; define `handle_notice(self, notice)`")

    def snapshot(self) -> bytes:
        """Return the attributes that JSON can express without floats."""
        return default_snapshot(self)

    # --- what the engine calls -------------------------------------------------------------------------------------

    def start(self, now_ns: int) -> Sequence[Action]:
        """Call `on_start`. The actions of `__init__` come first."""
        if not hasattr(self, "_Node__runtime"):
            raise TypeError(f"{type(self).__name__}.__init__ has to call `super().__init__(context)`")
        return self.__runtime.run(now_ns, _call, self.on_start)

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Call `on_tick`."""
        return self.__runtime.run(now_ns, self.__tick)

    def __tick(self) -> None:
        self.__runtime.fire_overdue()
        _call(self.on_tick)

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Call the handler of a message, a command, a timer or a notice."""
        runtime = self.__runtime
        if isinstance(message, Received):
            return runtime.run(now_ns, _call, self.handle_message, message.sender, message.message)
        if isinstance(message, TimerFired):
            return runtime.run(now_ns, runtime.fire, message.token)
        handler = self.handle_command if isinstance(message, Command) else self.handle_notice
        return runtime.run(now_ns, _call, handler, message)


def _call(handler: Callable[..., object], /, *arguments: object, **fields: object) -> None:
    """Call a handler. Refuse a result, such as a list of actions or a generator, because nothing would use it."""
    result = handler(*arguments, **fields)
    if result is not None and not isinstance(result, Timer):
        _refuse_result(handler, result)


def _refuse_result(function: Callable[..., object], result: object) -> None:
    name = getattr(function, "__qualname__", "a handler")
    rule = "write a plain `def` that calls `self.send`, `self.record` or `self.answer`"
    raise TypeError(f"{name} returns a value of type {type(result).__name__}, which nothing uses; {rule}")


def _with_kind(kind: str, fields: dict[str, Any]) -> dict[str, Any]:
    if "kind" in fields:
        raise TypeError(f"{kind!r} has a field `kind`, which would replace its kind; rename the field")
    return {"kind": kind, **_copy(fields)}


def _copy(value: Any) -> Any:
    """Copy a JSON value. The engine reads an action after the handler, which may change its own lists until then."""
    if isinstance(value, dict):
        return {key: _copy(item) for key, item in value.items()}
    return [_copy(item) for item in value] if isinstance(value, list | tuple) else value
