"""A client of the store. It sends each operation to a random server. A server that is not the leader names the leader."""

from collections.abc import Sequence
from typing import Any

from simharness.systems.raft.messages import Message, Reply, Request
from simharness.systems.raft.raft import Happened, Outgoing, Random


class Client:
    """Reads and writes random keys. All written values are different, so that a read shows which write it has seen.

    Args:
        client_id: The id of this client.
        session: A different value after each restart of the client.
        first_number: The operations are numbered from here on. After a restart it is higher, because late answers may arrive.
        place: The index of this client among all clients.
        servers: The ids of all servers.
        keys: The keys to use.
        random: Chooses operations and servers.
        timeout_ns: When to give up an operation.
        pause_ns: The longest pause between two operations.
    """

    def __init__(
        self,
        *,
        client_id: str,
        session: str,
        first_number: int,
        index: int,
        servers: Sequence[str],
        keys: Sequence[str],
        random: Random,
        timeout_ns: int,
        pause_ns: int,
    ) -> None:
        self.id, self._session, self._place = client_id, session, index
        self._servers, self._keys, self._random = servers, keys, random
        self._timeout_ns, self._pause_ns = timeout_ns, pause_ns
        self._server = ""
        self._number = first_number
        self._request: Request | None = None
        """The current operation."""
        self._refused = False
        """Whether the last server refused the operation. It is then sent again at the next tick."""
        self._deadline_ns = self._next_ns = 0
        self.outputs: list[Outgoing | Happened] = []

    def tick(self, now_ns: int) -> None:
        """Start an operation, repeat a refused one, or give one up."""
        if self._request is None:
            if now_ns >= self._next_ns:
                self._start(now_ns)
        elif now_ns >= self._deadline_ns:
            # A read changes nothing. A write may still be executed, even after a refusal: networks can duplicate requests.
            self._end("fail" if self._request.call == "get" else "unknown", now_ns)
        elif self._refused:
            self._send()

    def receive(self, reply: Message, now_ns: int) -> None:
        """Handle the answer of a server."""
        if not isinstance(reply, Reply) or self._request is None or reply.number != self._request.number:
            return
        if reply.refused:
            self._refused = True
            self._server = reply.leader or self._any_server()
        else:
            self._end("ok", now_ns, result=reply.value)

    def take_outputs(self) -> list[Outgoing | Happened]:
        """Return the messages and events since the last call, in order."""
        outputs, self.outputs = self.outputs, []
        return outputs

    def view(self) -> dict[str, Any]:
        """Return the state of the client, for snapshots."""
        return {"operations": self._number}

    def _start(self, now_ns: int) -> None:
        self._number += 1
        self._server = self._any_server()
        reads = self._random.below(2) == 0
        self._request = Request(
            client=self.id,
            session=self._session,
            number=self._number,
            call="get" if reads else "put",
            key=self._keys[self._random.below(len(self._keys))],
            value=None if reads else self._number * 100 + self._place,
        )
        self._deadline_ns = now_ns + self._timeout_ns
        asked = {"call": self._request.call, "key": self._request.key, "argument": self._request.value}
        self._record(type="invoke", **asked)
        self._send()

    def _send(self) -> None:
        assert self._request is not None
        self._refused = False
        self.outputs.append(Outgoing(self._server, self._request))

    def _end(self, how: str, now_ns: int, **result: int | None) -> None:
        self._record(type=how, **result)
        self._request = None
        self._next_ns = now_ns + self._random.below(self._pause_ns)

    def _any_server(self) -> str:
        return self._servers[self._random.below(len(self._servers))]

    def _record(self, **details: Any) -> None:
        self.outputs.append(Happened("Operation", {"id": self._number, **details}))
