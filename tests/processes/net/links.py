"""Stacks joined by a link that loses, duplicates and reorders packets."""

import heapq
from collections.abc import Callable
from random import Random

from simharness.processes.net.names import ANY
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import Connection, Endpoint, TcpState

MILLISECOND = 1_000_000
SECOND = 1000 * MILLISECOND


class Link:
    """Carries the packets of two or more stacks; `percent` values are chances of each packet.

    With `max_silence_ns`, no packet is lost while some peer has received nothing for that long.
    """

    def __init__(
        self,
        *peers: str,
        seed: int = 0,
        loss: int = 0,
        reordering: int = 0,
        duplication: int = 0,
        max_silence_ns: int | None = None,
    ) -> None:
        self.peers = peers
        self.stacks = {peer: Stack(peer, peers) for peer in peers}
        self.loss, self.reordering, self.duplication = loss, reordering, duplication
        self.now_ns = 0
        self.carried = 0
        self._max_silence_ns = max_silence_ns
        self._last_received_ns = dict.fromkeys(peers, 0)
        self._random = Random(seed)  # noqa: S311 - test data
        self._flying: list[tuple[int, int, str, str, bytes]] = []

    def restart(self, peer: str) -> None:
        """Replace the stack of a machine whose power was lost."""
        self.stacks[peer] = Stack(peer, self.peers, self.now_ns)

    def collect(self) -> None:
        """Take what the stacks send."""
        for peer, stack in self.stacks.items():
            for target, packet in stack.take_outgoing():
                for _ in range(1 + self._happens(self.duplication)):
                    self.carried += 1
                    delay = 10 * MILLISECOND + self._happens(self.reordering) * self._random.randrange(50 * MILLISECOND)
                    if not self._happens(self.loss) or self._is_silent_for_too_long():
                        heapq.heappush(self._flying, (self.now_ns + delay, self.carried, target, peer, packet))

    def step(self) -> bool:
        """Go on to the next packet or timer; return False if there is none."""
        self.collect()
        timers = [timer for stack in self.stacks.values() if (timer := stack.next_timer_ns()) is not None]
        arrivals = [self._flying[0][0]] if self._flying else []
        if not timers + arrivals:
            return False
        self.now_ns = max(self.now_ns, min(timers + arrivals))
        while self._flying and self._flying[0][0] <= self.now_ns:
            _, _, target, source, packet = heapq.heappop(self._flying)
            self.stacks[target].receive(source, packet, self.now_ns)
            self._last_received_ns[target] = self.now_ns
        for stack in self.stacks.values():
            stack.advance(self.now_ns)
        self._check_timers()
        return True

    def _check_timers(self) -> None:
        """Compare what the stacks remember of their timers with a scan of all connections."""
        for stack in self.stacks.values():
            connections = stack._connections.values()
            assert all(one.expires_ns is None or one.expires_ns > self.now_ns for one in connections)
            flushed = [one for one in connections if one not in stack._unflushed]
            timers = {one: one.timer_ns for one in flushed if one.timer_ns is not None}
            assert timers == {one: at_ns for one, at_ns in stack._timers_ns.items() if one not in stack._unflushed}
            assert all(at_ns > self.now_ns for at_ns in timers.values())

    def run(self, until: Callable[[], object] = lambda: False) -> None:
        """Go on until `until()` is true or nothing is left to do."""
        while not until() and self.step():
            pass

    def join(self, client: str = "a", server: str = "b", port: int = 80) -> tuple[Connection, Connection]:
        """Connect two machines; return both ends."""
        listener = self.stacks[server].listen(Endpoint(ANY, port), 5)
        near = self.connect(client, server, port)
        self.run(lambda: listener.waiting)
        return near, listener.waiting.popleft()

    def connect(self, client: str = "a", server: str = "b", port: int = 80) -> Connection:
        """Start to connect."""
        stack = self.stacks[client]
        local = stack.tcp_ports.bind(Endpoint(ANY, 0), shared=False).local
        return stack.connect(local, Endpoint(stack.names.address_of[server], port))

    def _is_silent_for_too_long(self) -> bool:
        silence_ns = self.now_ns - min(self._last_received_ns.values())
        return self._max_silence_ns is not None and silence_ns >= self._max_silence_ns

    def _happens(self, percent: int) -> bool:
        return self._random.randrange(100) < percent


class Sender:
    """Writes `data` to a connection as room comes up, then ends its side."""

    def __init__(self, stack: Stack, connection: Connection, data: bytes) -> None:
        self.stack, self.connection, self.left = stack, connection, memoryview(data)
        self.is_done = False

    def go_on(self) -> None:
        """Write what fits."""
        if self.connection.state is TcpState.OPEN and not self.is_done:
            self.left = self.left[self.connection.write(self.left) :]
            if not self.left:
                self.is_done = True
                self.connection.finish()
            self.stack.update(self.connection)


def drain(stack: Stack, connection: Connection, into: bytearray) -> None:
    """Read everything that has arrived."""
    if connection.unread:
        into += connection.read(connection.unread)
        stack.update(connection)
