"""What a live process records when it sends to a dead peer."""

from unittest.mock import Mock

from simharness.live.datagrams import Envelope
from simharness.live.node_process import NodeProcess


def test_a_refusal_to_a_dead_sender_is_not_a_lost_message() -> None:
    relay = Mock(_key=bytes(32), _addresses={"a": None, "b": None}, _dead_peers={"a", "b"})
    message = Envelope(source=0, target=1, sent_ns=0, due_ns=1)
    NodeProcess.transmit(relay, message._replace(refusal="lossy"), b"", "a")
    relay.at.assert_not_called()
    NodeProcess.transmit(relay, message, b"", "b")
    relay.at.assert_called_once()
