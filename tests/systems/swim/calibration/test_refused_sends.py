"""Live and simulated runs count a message that a full relay refuses in the same way."""

import pytest

from simharness.simulator.bundle.reader import EventLine
from simharness.systems.swim.calibration.event_counts import EventTotals


@pytest.mark.parametrize(
    ("reason", "later_ns", "count"), [("relay_queue_full", 0, 1), ("relay_queue_full", 9, 1), ("partitioned", 0, 0)]
)
def test_a_write_to_a_full_relay_counts(reason: str, later_ns: int, count: int) -> None:
    sent = EventLine(0, 0, "a", "swim", {"kind": "MessageSent", "peer": "b", "message_kind": "Ping", "size": 9})
    refused = EventLine(1, later_ns, "a", "engine", {"kind": "DropOnSend", "from": "a", "to": "b", "reason": reason})
    assert EventTotals([sent, refused]).sent.total() == count
