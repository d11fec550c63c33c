"""A relay: a server that forwards messages between hosts that have no direct link (§5A).

A message first passes the ingress port, which all senders share, and then the egress port of its
destination. Both ports have limited bandwidth. Meanwhile the message occupies a bounded buffer, and
it is dropped if there is no room. Relays use no randomness.
"""

from typing import Final

import msgspec

from simharness.simulator.network.queues import BufferedBytes, PortSchedule
from simharness.simulator.scenario.faults.relays import RelayCapacityChange
from simharness.simulator.scenario.links import RelayDecl
from simharness.support.units import transmission_ns

_MIN_PRUNE_SIZE: Final = 64
_FOREVER: Final = 1 << 64
"""Later than every virtual time."""


class Slot(msgspec.Struct, gc=False):
    """The times of one message at a relay.

    `cold_start_ns` is part of the span from ingress end to egress end.
    """

    ingress_end_ns: int
    egress_end_ns: int
    cold_start_ns: int


class Relay:
    """The state of one relay.

    `LinkNetwork` plans a message's passage as soon as the message is sent. It checks `up` and
    `is_down_for`, calls `admit` to fix the times, and then calls `track_notices`. The last step lets
    `kill` report which of the relay's future events (*notices*) the engine must no longer record.
    """

    def __init__(self, decl: RelayDecl) -> None:
        self.id = decl.id
        self._ingress_bps = decl.ingress_capacity_bps
        self._egress_bps = decl.egress_capacity_bps_per_link
        self._depth_bytes = decl.queue_depth_bytes
        self._cold_start_ns = decl.cold_start_penalty_ns
        self.up = True
        self.booting = False  # whether the next admitted message pays the cold-start penalty
        self._conn_down: dict[tuple[str, str], int] = {}  # until when each (source, target) is refused
        self._reset_queues()

    def _reset_queues(self) -> None:
        self._ingress = PortSchedule()
        self._egress_by_target: dict[str, PortSchedule] = {}
        self._occupancy = BufferedBytes()
        self._pending: list[tuple[int, int]] = []  # (until_ns, message_id), from `track_notices`
        self._pending_limit = _MIN_PRUNE_SIZE

    def admit(self, target: str, byte_len: int, arrival_ns: int, now_ns: int) -> Slot | None:
        """Return the times of a message that arrives at `arrival_ns`, or None if the queue is full (§5A.3).

        A message waits only for messages that arrive no later than it does. It must fit in the
        buffer during its whole stay, because messages that were admitted earlier may arrive later
        and cannot be displaced.
        """
        ingress_end = max(arrival_ns, self._ingress.busy_until(arrival_ns))
        ingress_end += transmission_ns(byte_len, self._ingress_bps)
        egress = self._egress_by_target.get(target)
        egress_start = ingress_end if egress is None else max(ingress_end, egress.busy_until(arrival_ns))
        cold_start = self._cold_start_ns if self.booting else 0
        egress_end = egress_start + cold_start + transmission_ns(byte_len, self._egress_bps)
        if self._occupancy.peak(arrival_ns, egress_end) + byte_len > self._depth_bytes:
            return None
        self.booting = False
        self._ingress.reserve(arrival_ns, ingress_end, now_ns)
        if egress is None:
            egress = self._egress_by_target[target] = PortSchedule()
        egress.reserve(arrival_ns, egress_end, now_ns)
        self._occupancy.add(arrival_ns, egress_end, byte_len, now_ns)
        return Slot(ingress_end, egress_end, cold_start)

    def track_notices(self, until_ns: int, message_id: int, now_ns: int) -> None:
        """Remember that the message has relay notices that are pending until `until_ns`."""
        pending = self._pending
        pending.append((until_ns, message_id))
        if len(pending) > self._pending_limit:
            pending[:] = [entry for entry in pending if entry[0] > now_ns]
            self._pending_limit = max(_MIN_PRUNE_SIZE, 2 * len(pending))

    def kill(self, at_ns: int) -> tuple[int, ...]:
        """Stop and empty the relay; return the ids of the messages whose relay notices are still pending."""
        killed = tuple(message_id for until_ns, message_id in self._pending if until_ns > at_ns)
        self.up = False
        self._reset_queues()
        return killed

    def boot(self) -> None:
        """Restart the relay. On a running relay, only the cold-start penalty applies again."""
        self.up = self.booting = True

    def change(self, mutation: RelayCapacityChange) -> None:
        """Replace the given capacities for sends from now on."""
        if mutation.ingress_capacity_bps is not None:
            self._ingress_bps = mutation.ingress_capacity_bps
        if mutation.egress_capacity_bps_per_link is not None:
            self._egress_bps = mutation.egress_capacity_bps_per_link
        if mutation.queue_depth_bytes is not None:
            self._depth_bytes = mutation.queue_depth_bytes

    def take_down(self, source: str, target: str, at_ns: int, duration_ns: int) -> None:
        """Refuse messages from `source` to `target` for `duration_ns`, or forever if that is 0."""
        end_ns = at_ns + duration_ns if duration_ns else _FOREVER
        pair = (source, target)
        self._conn_down[pair] = max(end_ns, self._conn_down.get(pair, 0))

    def is_down_for(self, source: str, target: str, now_ns: int) -> bool:
        """Tell whether this ordered pair is refused at `now_ns`."""
        return bool(self._conn_down) and now_ns < self._conn_down.get((source, target), 0)
