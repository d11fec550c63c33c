"""The kinds `raft`, a server of the key-value store, and `raft_client`. All peers of a scenario form one cluster."""

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
import orjson

from simharness import (
    NS_PER_MS,
    Action,
    ConfigError,
    HostContext,
    HostMessage,
    Kind,
    PeerDecl,
    Received,
    RecordEvent,
    Send,
    Wire,
)
from simharness.systems.raft.bugs import Bug, with_bugs
from simharness.systems.raft.client import Client
from simharness.systems.raft.messages import Message
from simharness.systems.raft.raft import Outgoing, Timing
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


SERVER: Final = "raft"
CLIENT: Final = "raft_client"

_Positive = Annotated[int, msgspec.Meta(ge=1, le=1 << 40)]


class RaftConfig(msgspec.Struct):
    """The table `[raft]` of a scenario. It configures all servers and clients."""

    election_timeout_ns: _Positive = 300 * NS_PER_MS
    """A server waits one to two of these for its leader."""
    heartbeat_ns: _Positive = 100 * NS_PER_MS
    """How often a leader sends to its followers."""
    snapshot_every: _Positive = 10
    """The number of entries between two snapshots."""
    keys: _Positive = 2
    """How many keys the clients use."""
    timeout_ns: _Positive = 1_000 * NS_PER_MS
    """How long a client waits for the end of an operation."""
    pause_ns: _Positive = 200 * NS_PER_MS
    """The longest pause of a client between two operations."""
    bugs: list[Bug] = []
    """The planted bugs that are switched on."""


class RaftCodec:
    """Messages as JSON. The type of the message is its wire tag, and also the field `type`."""

    def __init__(self) -> None:
        self._encoder, self._decoder = msgspec.json.Encoder(), msgspec.json.Decoder(Message)

    def encode(self, message: Message) -> Wire:
        """Encode a message."""
        return Wire(type(message).__name__, self._encoder.encode(message))

    def decode(self, wire: Wire) -> Message:
        """Decode a message.

        Raises:
            ValueError: If the bytes are no message of the type that the tag names.
        """
        message: Message = self._decoder.decode(wire.payload)
        if type(message).__name__ != wire.tag:
            raise ValueError(f"the payload is a {type(message).__name__}, not a {wire.tag}")
        return message

    def frame_overhead(self, tag: str) -> int:
        """Return 0: the transport adds nothing."""
        del tag
        return 0


class RaftKind(Kind):
    """One of the two kinds."""

    Config = RaftConfig
    table = "raft"
    initial_states = ("ready",)
    codec = RaftCodec()

    def __init__(self, kind_tag: str, event_kinds: tuple[str, ...]) -> None:
        self.kind_tag, self.event_kinds = kind_tag, event_kinds

    def validate_group(self, peers: Sequence[PeerDecl], *, disturbed: bool) -> Sequence[tuple[str, ConfigError]]:
        """Refuse clients without a server."""
        del disturbed
        if any(peer.kind == SERVER for peer in peers):
            return ()
        return [(peers[0].id, ConfigError("kind", f"a {CLIENT} needs at least one peer of kind {SERVER}"))]

    def new(self, context: HostContext) -> RaftHost:
        """Build a server or a client."""
        node = _server(context) if self.kind_tag == SERVER else _client(context)
        return RaftHost(context.host_id, self.kind_tag, node)


def _server(context: HostContext) -> Store:
    config = context.config
    return Store(
        with_bugs(config["bugs"]),
        server_id=context.host_id,
        others=[peer for peer in _peers(context, SERVER) if peer != context.host_id],
        disk=context.disk,
        random=context.rng,
        timing=Timing(heartbeat_ns=config["heartbeat_ns"], election_timeout_ns=config["election_timeout_ns"]),
        snapshot_every=config["snapshot_every"],
    )


def _client(context: HostContext) -> Client:
    config = context.config
    return Client(
        client_id=context.host_id,
        session=f"{context.host_id}.{context.instance}",
        first_number=context.instance * 1_000_000,
        index=_peers(context, CLIENT).index(context.host_id),
        servers=_peers(context, SERVER),
        keys=[f"k{number}" for number in range(config["keys"])],
        random=context.rng,
        timeout_ns=config["timeout_ns"],
        pause_ns=config["pause_ns"],
    )


def _peers(context: HostContext, kind: str) -> list[str]:
    return [peer.id for peer in context.peers if peer.kind == kind]


KIND_SERVER: Final = RaftKind(
    SERVER, ("ElectionStarted", "Voted", "BecameLeader", "Applied", "SnapshotWritten", "SnapshotInstalled")
)
KIND_CLIENT: Final = RaftKind(CLIENT, ("Operation",))
