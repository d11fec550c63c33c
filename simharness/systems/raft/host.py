"""Connects a server or a client of the store to the simulator."""

import orjson

from simharness import Action, HostMessage, Received, RecordEvent, Send
from simharness.systems.raft.client import Client
from simharness.systems.raft.raft import Outgoing
from simharness.systems.raft.store import Store


class RaftHost:
    """Passes time and messages to the node, and returns its messages and events as actions."""

    def __init__(self, host_id: str, kind_tag: str, node: Store | Client) -> None:
        self.id, self.kind_tag, self._node = host_id, kind_tag, node

    def tick(self, now_ns: int) -> list[Action]:
        """Advance the node to the given time."""
        self._node.tick(now_ns)
        return self._actions()

    def recv(self, message: HostMessage, now_ns: int) -> list[Action]:
        """Handle a message. A refused send is treated like a lost one: the next heartbeat or the client's timeout handles both."""
        if not isinstance(message, Received):
            return []
        self._node.receive(message.message, now_ns)
        return self._actions()

    def _actions(self) -> list[Action]:
        return [
            Send(output.to, output.message)
            if isinstance(output, Outgoing)
            else RecordEvent({"kind": output.kind, **output.details})
            for output in self._node.take_outputs()
        ]

    def snapshot(self) -> bytes:
        """Return the state of the node."""
        return orjson.dumps(self._node.view())
