"""The messages of a live run, put together from the reports of its processes."""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping

from simharness.live.channel import Event, Seen
from simharness.live.datagrams import unframe
from simharness.model.call_trace import Message
from simharness.model.execution import MAX_MESSAGES
from simharness.model.host import Kind, Wire

Sending = tuple[str, str, int]
"""Sender, receiver and time of sending."""


class Traffic:
    """Collects the frames that hosts have sent and received."""

    def __init__(self) -> None:
        self._sent: list[Seen] = []
        self._received: defaultdict[Sending, deque[int]] = defaultdict(deque)

    def add(self, seen: Seen) -> None:
        """Note a frame. Other inputs of hosts are ignored."""
        if seen.what == "sent":
            self._sent.append(seen)
        elif seen.what == "received":
            self._received[seen.other, seen.host_id, seen.sent_at_ns].append(seen.at_ns)

    @property
    def is_too_long(self) -> bool:
        """Whether there are more messages than a bundle takes."""
        return len(self._sent) > MAX_MESSAGES

    def messages(self, events: Iterable[Event], kinds: Mapping[str, Kind], end_ns: int) -> Iterator[Message]:
        """Yield the messages in the order of sending. `events` tell which were lost; `kinds` are the kinds of the peers."""
        lost: defaultdict[Sending, deque[tuple[str, int]]] = defaultdict(deque)
        for report in events:
            event = report.event
            if event["kind"] in ("DropOnSend", "DropOnDelivery"):
                sending = event["from"], event["to"], event.get("sent_at_ns", report.at_ns)
                lost[sending].append((event["reason"], report.at_ns))
        for seen in sorted(self._sent, key=lambda seen: seen.at_ns):
            sending = seen.host_id, seen.other, seen.at_ns
            reason, ended_at_ns, received_by = "", end_ns, None
            if arrivals := self._received.get(sending):
                ended_at_ns, received_by = arrivals.popleft(), 0
            elif losses := lost.get(sending):
                reason, ended_at_ns = losses.popleft()
            yield Message(
                source=seen.host_id,
                target=seen.other,
                wire=Wire(*unframe(seen.frame)),
                kind=kinds[seen.other],
                sent_at_ns=seen.at_ns,
                sent_by=0,
                ended_at_ns=ended_at_ns,
                lost=reason,
                received_by=received_by,
            )
