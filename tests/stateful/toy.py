"""Somebody else's host kind: a numbered stream from each peer to the next. Its planted bug: what is lost is never sent again."""

from simharness.simulator.hosts.host import Received, RecordEvent, Send, SlowedDown, Wire
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.faults.notices import ProcessExited, TerminationRequested
from simharness.simulator.scenario.faults.peers import PeerSlow, ProcessExit, ProcessSignal


class StreamCodec:
    def encode(self, message):
        return Wire("stream::Number", message.to_bytes(4, "big"))

    def decode(self, wire):
        return int.from_bytes(wire.payload, "big")

    def frame_overhead(self, tag):
        return 0


class StreamHost:
    kind_tag = "stream"

    def __init__(self, context):
        self.id = context.host_id
        ids = [peer.id for peer in context.peers]
        self._next = ids[(ids.index(self.id) + 1) % len(ids)]
        self._sent = self._received = 0

    def tick(self, now_ns):
        self._sent += 1
        return [Send(self._next, self._sent)]

    def recv(self, message, now_ns):
        if isinstance(message, SlowedDown):
            return [RecordEvent({"kind": "Pace", "factor_x100": message.factor_x100})]
        if isinstance(message, ProcessExited | TerminationRequested):
            return [RecordEvent({"kind": "Ended"})]
        if not isinstance(message, Received):
            return []
        gap = message.message != self._received + 1
        self._received = message.message
        return [RecordEvent({"kind": "Gap" if gap else "Got", "number": self._received})]

    def snapshot(self):
        return b'{"received":%d}' % self._received


class StreamKind(Kind):
    kind_tag = "stream"
    codec = StreamCodec()
    accepts = (*Kind.accepts, PeerSlow, ProcessExit, ProcessSignal)
    uses_wall_clock = True

    def new(self, context):
        return StreamHost(context)


class QuietHost(StreamHost):
    """Sends as its base class does, and records nothing."""

    def recv(self, message, now_ns):
        return []


class QuietKind(StreamKind):
    kind_tag = "quiet"

    def new(self, context):
        return QuietHost(context)


class StoringHost(StreamHost):
    """Stores the last number that it sent."""

    def __init__(self, context):
        super().__init__(context)
        self._disk = context.disk

    def tick(self, now_ns):
        self._disk.write("sent", b"%d" % self._sent)
        self._disk.sync("sent")
        self._disk.sync_dir()
        return super().tick(now_ns)


class StoringKind(StreamKind):
    kind_tag = "storing"

    def new(self, context):
        return StoringHost(context)
