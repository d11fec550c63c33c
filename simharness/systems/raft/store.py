"""A key-value store on Raft: how one server handles the requests of clients."""

from collections.abc import Sequence
from typing import Any

import msgspec

from simharness.systems.raft.log import Log, LogDisk
from simharness.systems.raft.messages import Entry, Message, Reply, Request
from simharness.systems.raft.raft import NO_COMMAND, Happened, Outgoing, Raft, Random, Timing


class Write(msgspec.Struct, frozen=True, array_like=True):
    """A command in the log."""

    session: str
    number: int
    key: str
    value: int


class _State(msgspec.Struct):
    """The values, and the number of the last executed request of each session."""

    values: dict[str, int] = {}
    executed: dict[str, int] = {}


class Store:
    """One server of the store. Writes go through the log. The leader answers reads from its own state.

    Args:
        raft: The class of the algorithm.
        server_id: The id of this server.
        others: The ids of the other servers.
        disk: The disk of this server.
        random: Spreads the election timeouts.
        timing: Periods of the algorithm.
        snapshot_every: Entries between two snapshots.
    """

    def __init__(
        self,
        raft: type[Raft],
        *,
        server_id: str,
        others: Sequence[str],
        disk: LogDisk,
        random: Random,
        timing: Timing,
        snapshot_every: int,
    ) -> None:
        self._state = _State()
        self._waiting: dict[int, tuple[int, Request]] = {}
        """By index: the term and the request of an entry that this server appended as the leader."""
        self.raft = raft(
            server_id=server_id,
            others=others,
            log=Log(disk),
            machine=self,
            random=random,
            timing=timing,
            snapshot_every=snapshot_every,
        )

    def tick(self, now_ns: int) -> None:
        """Advance to the given time."""
        self.raft.tick(now_ns)

    def receive(self, message: Message, now_ns: int) -> None:
        """Handle a message of a client or of another server."""
        if isinstance(message, Reply):
            return  # This message is for a client.
        if not isinstance(message, Request):
            self.raft.receive(message, now_ns)
        elif message.call == "put":
            self._put(message, now_ns)
        elif self.raft.may_read(now_ns):
            self._reply(message.client, Reply(number=message.number, value=self._state.values.get(message.key)))
        else:
            self._refuse(message)

    def take_outputs(self) -> list[Outgoing | Happened]:
        """Return the messages and events since the last call, in order."""
        outputs, self.raft.outputs = self.raft.outputs, []
        return outputs

    def view(self) -> dict[str, Any]:
        """Return the state of the server, for snapshots."""
        raft = self.raft
        return {
            "role": raft.role,
            "term": raft.term,
            "committed": raft.commit_index,
            "values": dict(self._state.values),
        }

    def _put(self, request: Request, now_ns: int) -> None:
        assert request.value is not None
        write = Write(request.session, request.number, request.key, request.value)
        index = self.raft.propose(msgspec.json.encode(write).decode(), now_ns)
        if index is None:
            self._refuse(request)
        else:
            self._waiting[index] = self.raft.term, request

    def _refuse(self, request: Request) -> None:
        self._reply(request.client, Reply(number=request.number, refused=True, leader=self.raft.leader))

    def _reply(self, client: str, reply: Reply) -> None:
        self.raft.outputs.append(Outgoing(client, reply))

    # --- the state machine --------------------------------------------------------------------------------------------

    def apply(self, index: int, entry: Entry) -> None:
        """Execute a committed command only once, even if the network delivered its request twice. Answer the client if it waits."""
        if entry.command != NO_COMMAND:
            write = msgspec.json.decode(entry.command, type=Write)
            if write.number > self._state.executed.get(write.session, 0):
                self._state.executed[write.session] = write.number
                self._state.values[write.key] = write.value
        term, waiting = self._waiting.pop(index, (0, None))
        if waiting is not None and term == entry.term:
            self._reply(waiting.client, Reply(number=waiting.number))

    def save(self) -> str:
        """Return the whole state."""
        return msgspec.json.encode(self._state).decode()

    def load(self, state: str) -> None:
        """Replace the whole state."""
        self._state = msgspec.json.decode(state, type=_State)
