"""Reconstructs what became of each message in a live (real-time) run.

No process sees the whole journey of a message. The sender reports the frame (the encoded message),
the receiver reports its arrival, and the process that drops a message records an event. These reach
the coordinator in any order, so they are joined after the run, for its bundle (output directory).
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from simharness.live.channel import ActivityReport, EventReport
from simharness.live.datagrams import unframe
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.execution import MAX_MESSAGES
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind

_SendKey = tuple[str, str, int]
"""Sender, receiver and time of sending."""
_UNKNOWN_CALL: Final = 0
"""A placeholder for the number of a host call in a `Message`. A live run does not number its calls."""


class Traffic:
    """Matches the frames that hosts have sent with their arrivals and losses.

    Frames have no ids, so they are matched by `_SendKey`, first in first out. Call `add` during the run,
    and `messages` once afterwards: it consumes the arrivals.
    """

    def __init__(self) -> None:
        self._sent: list[ActivityReport] = []
        self._received: defaultdict[_SendKey, deque[int]] = defaultdict(deque)
        """The arrival times."""

    def add(self, activity: ActivityReport) -> None:
        """Note a frame. Other inputs of hosts are ignored."""
        if activity.kind == "sent":
            self._sent.append(activity)
        elif activity.kind == "received":
            self._received[activity.other, activity.host_id, activity.sent_at_ns].append(activity.at_ns)

    @property
    def is_too_long(self) -> bool:
        """Whether there are more messages than a bundle takes."""
        return len(self._sent) > MAX_MESSAGES

    def messages(self, events: Iterable[EventReport], kinds: Mapping[str, Kind], end_ns: int) -> Iterator[Message]:
        """Yield the messages in the order of sending. `events` tell which were lost; `kinds` are the kinds of the peers."""
        lost: defaultdict[_SendKey, deque[tuple[str, int]]] = defaultdict(deque)
        for report in events:
            event = report.event
            if event["kind"] in ("DropOnSend", "DropOnDelivery"):
                send_key = event["from"], event["to"], event.get("sent_at_ns", report.at_ns)
                lost[send_key].append((event["reason"], report.at_ns))
        for activity in sorted(self._sent, key=lambda activity: activity.at_ns):
            send_key = activity.host_id, activity.other, activity.at_ns
            # A message that neither arrived nor was lost is still in flight at the end.
            reason = ""
            ended_at_ns = end_ns
            received_by = None
            if arrivals := self._received.get(send_key):
                ended_at_ns = arrivals.popleft()
                received_by = _UNKNOWN_CALL
            elif losses := lost.get(send_key):
                reason, ended_at_ns = losses.popleft()
            yield Message(
                source=activity.host_id,
                target=activity.other,
                wire=Wire(*unframe(activity.frame)),
                kind=kinds[activity.other],
                sent_at_ns=activity.at_ns,
                sent_by=_UNKNOWN_CALL,
                ended_at_ns=ended_at_ns,
                lost=reason,
                received_by=received_by,
            )
