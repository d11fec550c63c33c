"""Connect the Raft key-value store to the simulator.

A *kind* tells the simulator how to configure and build one type of host, and how to encode its
messages. This module defines two: `raft` for servers and `raft_client` for clients. All such peers
in a scenario form one cluster. The store itself (`store.py`) does not depend on the simulator.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec
import orjson

from simharness import NS_PER_MS, Client, Node, fault
from simharness.extension import ConfigError, Kind, Wire
from simharness.host import HostContext, Send
from simharness.scenario import PeerDecl
from simharness.systems.raft.bugs import Bug, with_bugs
from simharness.systems.raft.messages import Message, Reply, Request
from simharness.systems.raft.raft import Outgoing, Timing
from simharness.systems.raft.store import Store

SERVER: Final = "raft"
CLIENT: Final = "raft_client"

_Positive = Annotated[int, msgspec.Meta(ge=1, le=1 << 40)]


class RaftConfig(msgspec.Struct):
    """The table `[raft]` of a scenario. It configures all servers and clients."""

    election_timeout_ns: _Positive = 300 * NS_PER_MS
    """A follower starts an election after one to two times this long without hearing from a leader."""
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


class RaftServer(Node):
    """Feeds ticks and messages to a `Store`, then sends its messages and records its events."""

    def __init__(self, context: HostContext) -> None:
        super().__init__(context)
        config = context.config
        self.store = Store(
            with_bugs(config["bugs"]),
            server_id=self.id,
            others=[peer for peer in self.peer_ids() if peer != self.id],
            disk=self.disk,
            random=self.rng,
            timing=Timing(heartbeat_ns=config["heartbeat_ns"], election_timeout_ns=config["election_timeout_ns"]),
            snapshot_every=config["snapshot_every"],
        )

    def on_tick(self) -> None:
        """Advance the store to the current time."""
        self.store.tick(self.now_ns)
        self._flush()

    def handle_message(self, sender: str, message: Message) -> None:
        """Pass a message to the store, which reads the sender from the message itself."""
        del sender
        self.store.receive(message, self.now_ns)
        self._flush()

    def _flush(self) -> None:
        for output in self.store.take_outputs():
            if isinstance(output, Outgoing):
                self.perform(Send(output.to, output.message))
            else:
                self.record(output.kind, **output.details)

    def snapshot(self) -> bytes:
        """Return the state of the store."""
        return orjson.dumps(self.store.view())


class RaftClient(Client):
    """Reads and writes random keys, and takes the commands `get` and `put`. Keys are strings, and values are integers.

    The base class generates the operations and handles timeouts. This class translates the messages.
    """

    server_kind = SERVER
    workload = ("get", "put")
    reads = ("get",)

    def __init__(self, context: HostContext) -> None:
        super().__init__(context)
        self.keys = [f"k{number}" for number in range(context.config["keys"])]
        self.timeout_ns = context.config["timeout_ns"]
        self.pause_ns = context.config["pause_ns"]

    def send_request(self, server: str, request: dict[str, Any]) -> None:
        """Convert the base class's request to a `Request` message, and send it."""
        # Servers detect duplicates per session, and each restart of a client begins a new session.
        session = f"{self.id}.{self.context.instance}"
        fields = request | {"session": session, "value": request["argument"]}
        self.perform(Send(server, msgspec.convert(fields, Request)))

    def handle_message(self, sender: str, message: Message) -> None:
        """Handle a server's reply."""
        if not isinstance(message, Reply):
            return
        if message.refused:
            self.on_redirect(sender, message.number, message.leader)
        else:
            self.on_reply(sender, message.number, message.value)


class RaftCodec:
    """Encodes messages as JSON. A message's class name is both its wire tag and its JSON field `type`."""

    def __init__(self) -> None:
        self._encoder = msgspec.json.Encoder()
        self._decoder = msgspec.json.Decoder(Message)

    def encode(self, message: Message) -> Wire:
        """Encode a message."""
        return Wire(type(message).__name__, self._encoder.encode(message))

    def decode(self, wire: Wire) -> Message:
        """Decode a message.

        Raises:
            ValueError: If the bytes are not a message of the type that the tag names.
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
    """The server kind or the client kind, depending on `kind_tag`. They share their settings and codec."""

    Config = RaftConfig
    table = "raft"
    initial_states = ("ready",)
    codec = RaftCodec()

    def __init__(self, kind_tag: str, event_kinds: tuple[str, ...]) -> None:
        self.kind_tag = kind_tag
        self.event_kinds = event_kinds
        self.accepts = (*Kind.accepts, fault.GiveCommand) if kind_tag == CLIENT else Kind.accepts

    def validate_group(self, peers: Sequence[PeerDecl], *, disturbed: bool) -> Sequence[tuple[str, ConfigError]]:
        """Refuse clients without a server."""
        del disturbed
        if any(peer.kind == SERVER for peer in peers):
            return ()
        return [(peers[0].id, ConfigError("kind", f"a {CLIENT} needs at least one peer of kind {SERVER}"))]

    def new(self, context: HostContext) -> Node:
        """Build a server or a client."""
        return RaftServer(context) if self.kind_tag == SERVER else RaftClient(context)


KIND_SERVER: Final = RaftKind(
    SERVER, ("ElectionStarted", "Voted", "BecameLeader", "Applied", "SnapshotWritten", "SnapshotInstalled")
)
KIND_CLIENT: Final = RaftKind(CLIENT, ("Operation",))
