"""A replicated key-value store on top of `Raft`.

`Store` handles client requests, and is also the state machine to which Raft applies committed
entries. It does no network I/O: `RaftServer` in `kind.py` calls `tick` or `receive`, and then sends
what `take_outputs` returns.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from simharness.systems.raft.log import Log, LogDisk
from simharness.systems.raft.messages import Entry, Message, Reply, Request
from simharness.systems.raft.raft import NO_COMMAND, Outgoing, Raft, Random, ServerEvent, Timing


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
        raft: `Raft`, or a subclass with planted bugs.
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
        self._pending_writes: dict[int, tuple[int, Request]] = {}
        """The writes that await a reply, by log index: the term in which each was proposed, and its request."""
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
        """Handle a message from a client or another server."""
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

    def take_outputs(self) -> list[Outgoing | ServerEvent]:
        """Return the messages and events since the last call, in order."""
        outputs = self.raft.outputs
        self.raft.outputs = []
        return outputs

    def view(self) -> dict[str, Any]:
        """Return a summary for the simulator's state snapshots. Raft's own snapshots use `save`."""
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
            self._pending_writes[index] = self.raft.term, request

    def _refuse(self, request: Request) -> None:
        self._reply(request.client, Reply(number=request.number, refused=True, leader=self.raft.leader))

    def _reply(self, client: str, reply: Reply) -> None:
        self.raft.outputs.append(Outgoing(client, reply))

    # --- the state machine --------------------------------------------------------------------------------------------

    def apply(self, index: int, entry: Entry) -> None:
        """Execute a committed entry, and reply to the client if this server proposed it."""
        if entry.command != NO_COMMAND:
            write = msgspec.json.decode(entry.command, type=Write)
            # A request that was delivered twice is in the log twice, but must take effect only once.
            if write.number > self._state.executed.get(write.session, 0):
                self._state.executed[write.session] = write.number
                self._state.values[write.key] = write.value
        if index in self._pending_writes:
            proposed_term, request = self._pending_writes.pop(index)
            # A different term means that another leader has replaced our entry.
            if proposed_term == entry.term:
                self._reply(request.client, Reply(number=request.number))

    def save(self) -> str:
        """Return the whole state."""
        return msgspec.json.encode(self._state).decode()

    def load(self, state: str) -> None:
        """Replace the whole state."""
        self._state = msgspec.json.decode(state, type=_State)
