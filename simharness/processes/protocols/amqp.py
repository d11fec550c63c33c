"""Read AMQP 0-9-1, the protocol of RabbitMQ, for fault injection and for reports.

`amqp_frames.py` parses the bytes into *methods*, AMQP's term for commands, and `_Session` pairs
requests with replies. `_Reader` uses both during the run, and `_exchanges` uses them for a report.
`exchange.py` explains these two passes.

Both ends send requests: a delivery counts as a request from the broker. A publisher confirm is the
reply to a publish, and a consumer's ack gets no reply. See https://www.rabbitmq.com/amqp-0-9-1-reference.

For example, a message passes through three requests. Their summaries omit ids, because saved faults
use them to find the same request in later runs:

    sender      summary                    reply
    producer    basic.publish shop/paid    basic.ack, but only after confirm.select
    broker      basic.deliver orders       none
    consumer    basic.ack orders           none

A delivery names only a consumer tag, and an ack only a delivery tag. So each channel remembers which
queue these tags stand for.
"""

import re
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from simharness.processes.protocols.amqp_frames import HEADER, AmqpChannel, Method, MethodReader
from simharness.processes.protocols.exchange import Describe, Exchange, Intent, ServerMessage, WireProtocol
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.processes.shared.interactions import RequestEffect

_START: Final = re.compile(re.escape(HEADER))
_ACKS: Final = ("basic.ack", "basic.nack", "basic.reject")
_WRITES: Final = (
    *("basic.publish", "basic.deliver", "basic.get", *_ACKS, "basic.recover", "tx.commit", "tx.rollback"),
    *("queue.purge", "queue.delete", "exchange.delete"),
)
"""A delivery writes: it removes the message from its queue, or hides it from other consumers."""
_READS: Final = ("basic.consume", "basic.cancel", "basic.return", "connection.blocked", "connection.unblocked")
"""Passive declarations read too. The rest is routine, including declarations, which clients repeat for each connection."""
_LOGIN: Final = ("protocol header", "connection.start-ok", "connection.secure-ok")
_LOGIN_REPLIES: Final = ("connection.start", "connection.secure", "connection.tune")
"""In AMQP, the broker sends the requests of a login. We show them as replies, like other handshakes."""
_HANDSHAKE: Final = (*_LOGIN, "connection.tune-ok", "connection.open")
_CLOSES: Final = ("channel.close", "connection.close")
_SUCCESS: Final = (0, 200)
"""The values of `reply_code` that are not errors."""
_PERSISTENT: Final = 2
"""The `delivery_mode` of a message that the broker stores on disk."""
_ID_IN_NAME: Final = re.compile(
    r"(?<![^./])"  # at the start of a part; dots and slashes separate the parts
    r"(?:amq\.(?:gen-|rabbitmq\.reply-to\.).*"  # amq.gen-Xa2b
    r"|(?!v\d(?![^./]))[^./]*[\d@][^./]*)"  # worker7 or celery@host, but not v1
)
"""A name that the broker generated, or a part of a name with a digit or `@`, except a version like `v1`."""
_SHOWN_FLAGS: Final = ("redelivered", "multiple", "requeue", "no_ack", "mandatory", "passive", "durable", "exclusive")
_SHOWN_PROPERTIES: Final = re.compile(r"^(message_id|correlation_id|expiration|task)$|idempoten|deduplication")
"""Properties that identify a message or let it expire. Celery puts the task name in the header `task`."""


@dataclass(eq=False)
class _Call:
    """A request of either end."""

    method: Method
    target: str = ""
    """Its queue, or its exchange and routing key."""
    expects_reply: bool = False
    reply: Method | None = None

    @property
    def effect(self) -> RequestEffect:
        """The effect as far as it is known without the reply."""
        name = self.method.name
        if name in _WRITES:
            return RequestEffect.WRITE
        return RequestEffect.READ if name in _READS or self.method.fields.get("passive") else RequestEffect.ROUTINE

    @property
    def intent(self) -> Intent:
        """The intent. A routine request omits its target, so that all declarations share one fault site."""
        name = self.method.name
        if self.effect is RequestEffect.ROUTINE:
            return Intent("start a session" if name in _HANDSHAKE else name, RequestEffect.ROUTINE)
        return Intent(f"{name} {_ID_IN_NAME.sub('*', self.target)}".strip(), self.effect)


@dataclass
class _ChannelState:
    waiting: deque[_Call] = field(default_factory=deque)
    """The synchronous requests. The broker answers them in order."""
    published: int | None = None
    """How many messages the client has published since it asked for confirms; None if it has not asked."""
    unconfirmed: dict[int, _Call] = field(default_factory=dict)
    """The publishes that await a confirm, by their sequence number, which starts at 1."""
    queue_of_consumer: dict[str, str] = field(default_factory=dict)
    deliveries: dict[int, tuple[str, Method]] = field(default_factory=dict)
    """By delivery tag: the queue and the message."""


class _Session:
    """Pairs the requests and replies of one connection.

    Pass the client's methods to `sent` and the broker's methods to `received`, each in order. The two
    directions may be interleaved, or all client methods may come first. Call `resolve_ack` for an
    ack only after the delivery has been passed to `received`.
    """

    def __init__(self) -> None:
        self._channels = defaultdict[AmqpChannel, _ChannelState](_ChannelState)

    def sent(self, method: Method) -> _Call:
        """Note a method of the client, and return it as a request."""
        channel = self._channels[method.channel]
        call = _Call(method, _target(method), method.is_synchronous or method.name in _LOGIN)
        if call.expects_reply:
            channel.waiting.append(call)
        if method.name == "confirm.select" and channel.published is None:
            channel.published = 0
        elif method.name == "basic.publish" and channel.published is not None:
            channel.published += 1
            channel.unconfirmed[channel.published] = call
            call.expects_reply = True
        elif method.name == "basic.consume":
            channel.queue_of_consumer[method.fields["consumer_tag"]] = call.target
        return call

    def received(self, method: Method) -> list[_Call]:
        """Note a method of the broker. Return the requests that it answers, or else the method as a request."""
        channel = self._channels[method.channel]
        fields = method.fields
        calls = _pop_answered_calls(channel, method)
        for call in calls:
            call.reply = method
        target = calls[0].target if calls else _target(method)
        if method.name == "basic.consume-ok":  # the broker may have chosen the tag
            channel.queue_of_consumer[fields["consumer_tag"]] = target
        elif method.name in ("basic.deliver", "basic.cancel"):
            target = channel.queue_of_consumer.get(fields["consumer_tag"], "")
        if method.name in ("basic.deliver", "basic.get-ok"):
            channel.deliveries[fields["delivery_tag"]] = target, method
        return calls or [_Call(method, target)]

    def resolve_ack(self, call: _Call) -> Method | None:
        """Return the message that a client's ack refers to, and set `call.target` to its queue.

        Return None if `call` is not an ack, or if the delivery is unknown.
        """
        if call.method.name not in _ACKS:
            return None
        deliveries = self._channels[call.method.channel].deliveries
        call.target, message = deliveries.pop(call.method.fields["delivery_tag"], ("", None))
        return message


def _target(method: Method) -> str:
    return "/".join(filter(None, (method.fields.get(name) for name in ("queue", "exchange", "routing_key"))))


def _pop_answered_calls(channel: _ChannelState, method: Method) -> list[_Call]:
    """Remove and return the waiting requests that a method of the broker answers."""
    fields = method.fields
    waiting = channel.waiting
    unconfirmed = channel.unconfirmed
    if method.name in _ACKS:
        last = fields["delivery_tag"]
        tags = [*takewhile(lambda tag: tag <= last, unconfirmed)] if fields.get("multiple") else [last]
        return [unconfirmed.pop(tag) for tag in tags if tag in unconfirmed]
    if method.name in _CLOSES:
        # An error closes the channel, and names the method that caused it. No waiting request of that channel gets a reply.
        cause = fields["class_id"] << 16 | fields["method_id"]
        calls = [call for call in (*waiting, *unconfirmed.values()) if call.method.id == cause]
        waiting.clear()
        unconfirmed.clear()
        return calls
    is_reply = method.name.endswith(("-ok", "-empty")) or method.name in _LOGIN_REPLIES
    return [waiting.popleft()] if is_reply and waiting else []


class _Reader:
    """The `TwoWayReader` for AMQP. It skips heartbeats.

    Each method consumes one frame, and returns the request or reply that the frame completes (or None)
    and its length in bytes. A length of 0 means that more data must arrive first.
    """

    def __init__(self) -> None:
        self._session = _Session()
        self._client_reader = MethodReader()
        self._broker_reader = MethodReader()

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first frame of the client. A publish is a request once its body is complete."""
        method, length = self._client_reader.take(data)
        if method is None or method.name == "heartbeat":
            return None, length
        call = self._session.sent(method)
        self._session.resolve_ack(call)
        return call.intent, length

    def take_from_server(self, data: bytearray) -> tuple[ServerMessage | None, int]:
        """Return the first frame of the broker. A confirm of several messages is the reply to the last one."""
        method, length = self._broker_reader.take(data)
        if method is None or method.name == "heartbeat":
            return None, length
        call = self._session.received(method)[-1]
        return ServerMessage("reply" if call.reply else "request", call.intent), length


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the requests of the client with their replies, and then the requests of the broker."""
    session = _Session()
    broker_requests: list[Exchange] = []
    replies: dict[_Call, PayloadFrame] = {}
    calls = [(frame, session.sent(method)) for frame, method in _split_methods(sent)]
    for frame, method in _split_methods(received):
        answered = session.received(method)
        if answered[0].reply:
            replies |= dict.fromkeys(answered, frame._replace(text=_reply_text(method, describe)))
        else:
            broker_requests.append(_build_exchange(frame, answered[0], method, describe)._replace(is_from_server=True))
    for frame, call in calls:
        exchange = _build_exchange(frame, call, session.resolve_ack(call) or call.method, describe)
        yield exchange._replace(reply=replies.get(call))
    yield from broker_requests


def _split_methods(data: bytes) -> Iterator[tuple[PayloadFrame, Method]]:
    """Yield the methods of a stream, up to a frame that is cut off or malformed.

    Frames of different channels may be interleaved, so a method need not be contiguous. Its byte range
    is taken to start where the previous method ended.
    """
    reader = MethodReader()
    start = at = 0
    with suppress(ValueError):
        while True:
            method, length = reader.take(data, at)
            if not length:
                return
            at += length
            if method:
                yield PayloadFrame(start, at, ""), method
                start = at


def _build_exchange(frame: PayloadFrame, call: _Call, message: Method, describe: Describe) -> Exchange:
    """Build an exchange without its reply. `message` is the request itself, or the delivery that it acks."""
    method = call.method
    outcome = call.reply or call.method
    content = _format_content(message, describe) if message is method else describe(message.body)
    text = " ".join(filter(None, (method.name, call.target, _format_details(method), content)))
    keys: tuple[str, ...] = ()
    if call.effect is not RequestEffect.ROUTINE:
        keys = (call.target, _target(message if message.header else outcome))
    is_refused = call.reply is not None and call.reply.name == "basic.nack"
    return Exchange(
        frame._replace(text=text),
        None,
        RequestEffect.READ if outcome.name == "basic.get-empty" else call.effect,
        is_error=_is_error(outcome) or is_refused,
        expects_reply=call.expects_reply,
        touches=tuple(dict.fromkeys(filter(None, keys))),
    )


def _is_error(method: Method) -> bool:
    return method.fields.get("reply_code", 0) not in _SUCCESS


def _reply_text(method: Method, describe: Describe) -> str:
    if method.name in _ACKS:
        return "confirmed" if method.name == "basic.ack" else "refused (basic.nack)"
    count = method.fields.get("message_count")
    if count is not None and not method.header:
        return f"{count} {'message' if count == 1 else 'messages'}"
    details = " ".join(filter(None, (_format_details(method), _format_content(method, describe))))
    return details or ("empty" if method.name == "basic.get-empty" else "OK")


def _format_details(method: Method) -> str:
    """Return the delivery tag of a method, its flags and its error."""
    fields = method.fields
    words = [f"#{fields['delivery_tag']}"] if "delivery_tag" in fields else []
    words += [f"[{flag}]" for flag in _SHOWN_FLAGS if fields.get(flag)]
    if "prefetch_count" in fields:
        words.append(f"prefetch {fields['prefetch_count']}")
    if _is_error(method):
        words.append(f"ERROR {fields['reply_code']}: {fields['reply_text']}")
    if "reason" in fields:
        words.append(fields["reason"])
    return " ".join(words)


def _format_content(method: Method, describe: Describe) -> str:
    """Format the properties and the body of a method's message, if it carries a message."""
    if not method.header:
        return ""
    properties = method.properties()
    words = [f"[{name}: {value}]" for name, value in properties.items() if value and _SHOWN_PROPERTIES.search(name)]
    if method.name == "basic.publish" and properties.get("delivery_mode") != _PERSISTENT:
        words.append("[transient]")  # worth showing, because a broker restart loses the message
    words.append(describe(method.body))
    return " ".join(words)


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges)
