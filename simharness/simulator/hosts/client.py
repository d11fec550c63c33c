"""`Client`, a ready-made host that sends requests to the servers under test.

Requests come from a test's commands or from a random workload. Their starts and outcomes form the
history that checks such as linearizability judge. The client must therefore never report `fail`
for a write that may have taken effect, and reports `unknown` when in doubt.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from simharness.simulator.hosts.host import Command, HostContext
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.hosts.node import CommandOutcome, Node
from simharness.support.units import NS_PER_MS

_NUMBERS_PER_INSTANCE: Final = 1_000_000_000
"""A restarted client continues with higher numbers, because a reply to its earlier instance may still arrive."""


class Client(Node):
    """A built-in client that sends one request at a time.

    Commands wait in a queue. A subclass may set the attributes below.

    For the command `put`, a random server gets `on_put(sender, request)`. The request is a dictionary
    with `client`, `number`, `call`, `key` and `argument`. The server calls `reply(request, result)`
    or `redirect(request, leader)`. Without a reply the `outcome` is `unknown`, so the history is
    accurate as long as the servers follow this contract:

    - They reply after the request has taken effect, and redirect only a request that they do not
      execute.
    - With `retry_ns`, or on a network that duplicates, a request may arrive twice and at two servers.
      It must take effect once. `number` increases with each request from a `client`, even across
      restarts, so store each client's last number and result together with the data. Repeat the
      result for the same number, and ignore a lower one.

    The client acts on ticks, so its delays are rounded up to the next tick.

    Example:
        >>> class Busy(sim.Client):  # sends requests without commands
        ...     workload = ("get", "put")
        ...     reads = ("get",)
        ...     keys = ("x", "y")
        >>> BUSY = sim.JsonKind("example:BUSY", Busy)
        >>> class UnderLoad(Store):
        ...     scenarios = sim.meshes({SERVER: 1, BUSY: 2})
        ...     max_duration_ms = 2_000
    """

    server_kind: Kind | str | None = None
    """The servers' host kind.

    Defaults to the first host kind among the peers that differs from this client's.
    """
    timeout_ns: int = 1_000 * NS_PER_MS
    """How long the client waits before giving up on a request."""
    retry_ns: int | None = None
    """How long the client waits before resending a request to a random server. None disables retries."""
    reads: Sequence[str] = ()
    """The read-only calls.

    Their `outcome` after a timeout is `fail`, which makes the history faster to check.
    """
    workload: Sequence[str] = ()
    """The calls that the client draws from while it has no command. It records them as `Operation` events."""
    keys: Sequence[Any] = (None,)
    """The keys that the workload draws from."""
    pause_ns: int = 200 * NS_PER_MS
    """The longest pause between workload operations."""

    def __init__(self, context: HostContext) -> None:
        super().__init__(context)
        other_kinds = [peer.kind for peer in context.peers if peer.kind != self.kind_tag]
        kind = self.server_kind or next(iter(other_kinds), None)
        self.servers = [] if kind is None else self.peer_ids(kind)
        if not self.servers:
            raise ValueError(f"the client {self.id} has no server; add a peer of its `server_kind` to the scenario")
        self.number = context.instance * _NUMBERS_PER_INSTANCE
        """The number of the latest request."""
        self.request: dict[str, Any] | None = None
        """The outstanding request. While it is None, the client is idle and `_queue` is empty."""
        self._queue: deque[Command] = deque()

        # These fields describe the outstanding request, from `_begin` until `_end`.
        self._command: Command | None = None  # None for a workload operation
        self._server = ""
        self._is_redirected = False  # whether to resend the request at the next tick
        self._is_retried = False
        self._sent_ns = 0
        self._deadline_ns = 0

        self._next_ns = 0  # the earliest start of the next workload operation

    def next_operation(self) -> tuple[str, Any, Any]:
        """Return the call, key and argument of the next workload operation.

        Override it to draw others with `self.rng`.

        Reads have no argument. All other arguments are unique, so a read identifies the write that it
        saw.

        Example:
            >>> class MostlyReads(sim.Client):
            ...     workload, reads, keys = ("get", "put"), ("get",), ("x",)
            ...
            ...     def next_operation(self):
            ...         is_read = self.rng.below(10) < 8
            ...         return ("get", "x", None) if is_read else super().next_operation()
        """
        call = self._choose(self.workload)
        key = self._choose(self.keys)
        clients = [peer.id for peer in self.context.peers if peer.id not in self.servers]
        # With up to 100 clients, the value is easy to read: 702 is request 7 of client 2.
        unique_value = self.number * max(100, len(clients)) + clients.index(self.id)
        argument = None if call in self.reads else unique_value
        return call, key, argument

    def send_request(self, server: str, request: dict[str, Any]) -> None:
        """Send a request. Override it to choose a different server or message format.

        Example:
            >>> class Sharded(sim.Client):
            ...     def send_request(self, server, request):
            ...         owner = self.servers[request["key"] % len(self.servers)]
            ...         super().send_request(owner, request)
        """
        self.send(server, request["call"], request=request)

    def handle_command(self, command: Command) -> None:
        """Queue a command, and send its request at once if the client is idle.

        :meta private:
        """
        self._queue.append(command)
        if self.request is None:
            self._begin(self._queue.popleft())

    def on_tick(self) -> None:
        """Start a workload operation if idle. Otherwise time out or resend the outstanding request.

        :meta private:
        """
        if self.request is None:
            if self.workload and self.now_ns >= self._next_ns:
                self._begin(None)
        elif self.now_ns >= self._deadline_ns:
            # A write may still take effect, even after a redirect: the network may have duplicated it.
            self._end("fail" if self.request["call"] in self.reads else "unknown")
        elif self._is_redirected:
            self._send()
        elif self.retry_ns is not None and self.now_ns >= self._sent_ns + self.retry_ns:
            self._server = self._choose(self.servers)
            self._is_retried = True
            self._send()

    def on_reply(self, sender: str, number: int, result: Any = None, outcome: CommandOutcome = "ok") -> None:
        """End the request. A late reply to an earlier request changes nothing.

        :meta private:
        """
        del sender
        if self.request is not None and number == self.number:
            # After a retry, one server may refuse the request while another one executes it.
            self._end("unknown" if outcome == "fail" and self._is_retried else outcome, result)

    def on_redirect(self, sender: str, number: int, leader: str | None = None) -> None:
        """Resend the request to another server at the next tick.

        Resending at once would flood the network if two servers redirected to each other.

        :meta private:
        """
        del sender
        if self.request is not None and number == self.number:
            self._server = leader or self._choose(self.servers)
            self._is_redirected = True

    def _begin(self, command: Command | None) -> None:
        self.number += 1
        self._command = command
        self._server = self._choose(self.servers)
        self._is_retried = False
        if command is None:
            call, key, argument = self.next_operation()
            self.record("Operation", id=self.number, type="invoke", call=call, key=key, argument=argument)
        else:  # the engine records a command and its answer
            call = command.call
            key = command.key
            argument = command.argument
        self.request = {"client": self.id, "number": self.number, "call": call, "key": key, "argument": argument}
        self._deadline_ns = self.now_ns + self.timeout_ns
        self._send()

    def _send(self) -> None:
        assert self.request is not None
        self._sent_ns = self.now_ns
        self._is_redirected = False
        self.send_request(self._server, self.request)

    def _end(self, outcome: CommandOutcome, result: Any = None) -> None:
        """Report the outcome of the outstanding request, and start the next queued command."""
        if self._command is not None:
            self.answer(self._command, result, outcome)
        elif outcome == "ok":
            self.record("Operation", id=self.number, type=outcome, result=result)
        else:
            self.record("Operation", id=self.number, type=outcome)
        self.request = None
        self._next_ns = self.now_ns + self.rng.below(max(1, self.pause_ns))
        if self._queue:
            self._begin(self._queue.popleft())

    def _choose(self, values: Sequence[Any]) -> Any:
        return values[self.rng.below(len(values))]
