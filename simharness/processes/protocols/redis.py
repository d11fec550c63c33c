"""Reads the protocol of Redis, RESP2 and RESP3 (https://redis.io/docs/latest/develop/reference/protocol-spec/)."""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from simharness.processes.protocols.exchange import HIDDEN, Describe, Exchange, Intent, WireProtocol
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.simulator.process_formats.interactions import RequestEffect

_START: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n")
_WORD: Final = re.compile(rb"[!#-&(-~]{1,80}")
_MAX_ITEMS: Final = 12
_ROUTINE: Final = re.compile(r"AUTH|CLIENT|COMMAND|HELLO|INFO|PING|QUIT|REPLCONF|SCRIPT|SELECT|MULTI|UNWATCH")
_READS: Final = re.compile(
    r"[MH]?GET|H(MGET|GETALL|KEYS|VALS)|.?(EXISTS|SCAN|CARD|COUNT)|(.|STR)LEN|.(REV)?RANGE(BY.+)?|P?TTL|S(MEMBERS|M?ISMEMBER)"
    r"|Z(SCORE|RANK)|X(READ|PENDING|INFO)|LINDEX|LPOS|KEYS|TYPE|TIME|WATCH|DBSIZE|ECHO|\w+_RO"
)
_SUBSCRIPTION: Final = re.compile(r"[PS]?(UN)?SUBSCRIBE")
_PUSHED: Final = re.compile(rb"[ps]?(message|(un)?subscribe)")
_OTHER_PROTOCOL: Final = ("SYNC", "PSYNC", "MONITOR")
"""After these commands, replies no longer belong to requests."""
_SCRIPTS: Final = ("EVAL", "EVALSHA", "FCALL", "EVAL_RO", "EVALSHA_RO", "FCALL_RO")
_KEYS: Final = (
    (re.compile(r"DEL|UNLINK|EXISTS|TOUCH|WATCH|MGET|S(DIFF|INTER|UNION)(STORE)?|[PS]?(UN)?SUBSCRIBE"), slice(None)),
    (re.compile(r"B[LR]POP|BZPOP(MIN|MAX)"), slice(-1)),  # the last argument is the timeout
    (re.compile(r"B?RPOPLPUSH|B?LMOVE|SMOVE|RENAME(NX)?|COPY"), slice(2)),
    (re.compile(r"MSET(NX)?"), slice(None, None, 2)),
    (re.compile(r"XGROUP|XINFO|OBJECT"), slice(1, 2)),
    (re.compile(r"SCAN|CONFIG|WAIT"), slice(0)),
)
"""Which arguments of a command are keys or channels. For other commands it is the first."""
_NAME: Final = re.compile(rb"[A-Za-z][\w.]{0,40}")
_NOTHING: Final = ("nil", "[]")
_PREFIX: Final = re.compile(r"(?:[A-Za-z_.{}-]{1,40}:){1,3}")
"""The parts of a key that name its type, as in `shop:order:17:items`. The last part may be a value, even without a digit."""
_OPERATION: Final = re.compile(rb"[a-z_]{3,20}")
"""A script that does several things usually has the name of one as its first argument."""
_WITH_CREDENTIALS: Final = ("AUTH", "HELLO", "MIGRATE", "CONFIG", "SENTINEL", "ACL")
_BEFORE_CREDENTIAL: Final = re.compile(r"AUTH2?|REQUIREPASS|(MASTER|PRIMARY)AUTH|[A-Z-]+-PASS")
_INLINE_CREDENTIALS: Final = re.compile(rb"^(?:HELLO \d )?AUTH ([^\r\n]*)", re.IGNORECASE | re.MULTILINE)
_QUOTED: Final = re.compile(r"['`].*", re.DOTALL)
_MAX_QUEUED: Final = 3
"""So many different commands name a transaction."""


class _Value(NamedTuple):
    start: int
    end: int
    marker: bytes
    content: Any
    """Bytes, a text that needs no quotes, or a list of these."""


class _Reader:
    """Reads the commands of a client while the run goes on."""

    def __init__(self) -> None:
        self._has_left = False
        self._queued: dict[Intent, None] | None = None
        """The different commands since `MULTI`. They take effect together, so only their `EXEC` is a request."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first command."""
        if self._has_left or not data.startswith(b"*"):
            raise ValueError("not a command of Redis")
        command = next(_values(data), None)
        if command is None:
            return None, 0
        match command.content:
            case [bytes(word), *arguments] if _NAME.fullmatch(word):
                name = word.decode().upper()
            case _:
                raise ValueError("not a command of Redis")
        self._has_left = name in _OTHER_PROTOCOL
        return self._next(name, _intent_of(name, arguments)), command.end

    def _next(self, name: str, intent: Intent) -> Intent | None:
        if self._queued is None:
            self._queued = {} if name == "MULTI" else None
            return intent
        if name not in ("EXEC", "DISCARD"):
            self._queued[intent] = None
            return None
        queued, self._queued = [*self._queued], None
        if name == "DISCARD" or not queued:
            return Intent(name, RequestEffect.READ)
        summaries = ", ".join(intent.summary for intent in queued[:_MAX_QUEUED])
        return Intent(f"EXEC of {summaries}", max(RequestEffect.READ, *(intent.effect for intent in queued)))


def _intent_of(name: str, arguments: list[Any]) -> Intent:
    """Return the intent of a command. Its summary is its name, and the prefix of its first key."""
    keys, words = _keys(name, arguments), [name]
    if keys and (prefix := _PREFIX.match(_raw(keys[0]))):
        words.append(f"{prefix[0]}*")
    if name in _SCRIPTS:
        # Not the hash of the script: after a fix of the script, a saved fault would no longer find its site.
        first = arguments[2 + len(keys) :][:1]
        words += [word.decode() for word in first if isinstance(word, bytes) and _OPERATION.fullmatch(word)]
    return Intent(" ".join(words), _effect(name))


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the commands of a connection with their replies, and the messages of its subscriptions."""
    replies, has_subscribed = _values(received), False
    transactions, is_open = 0, False

    def frame(value: _Value) -> PayloadFrame:
        return PayloadFrame(value.start, value.end, _text(value.content, describe))

    def is_pushed(value: _Value) -> bool:
        first = value.content[0] if has_subscribed and value.marker == b"*" and value.content else None
        return value.marker == b">" or (isinstance(first, bytes) and _PUSHED.fullmatch(first) is not None)

    for command in _values(sent):
        if not (isinstance(command.content, list) and command.content):
            return
        name = _text(command.content[0], describe).upper()
        arguments = _without_credentials(name, command.content[1:])
        keys = tuple(_raw(key) for key in _keys(name, arguments))
        request = PayloadFrame(command.start, command.end, _command_text(name, arguments, describe))
        if _SUBSCRIPTION.fullmatch(name) or name in _OTHER_PROTOCOL:
            yield Exchange(request, None, RequestEffect.READ, expects_reply=False, touches=keys)
            if name in _OTHER_PROTOCOL:
                return
            has_subscribed = True
            continue
        while (value := next(replies, None)) and is_pushed(value):
            yield Exchange(None, frame(value))
        if name == "MULTI":
            transactions, is_open = transactions + 1, True
        reply = frame(value._replace(content=_shown_reply(name, arguments, value))) if value else None
        # Clients expect two refusals: of `CLIENT SETINFO` by an older server, and of a script that they then load.
        is_probe = name == "CLIENT" or (reply is not None and reply.text.startswith("NOSCRIPT "))
        is_error = value is not None and value.marker in b"-!" and not is_probe
        effect = RequestEffect.ROUTINE if is_probe else _effect(name, reply)
        yield Exchange(request, reply, effect, is_error, transactions * is_open, touches=keys)
        is_open &= name not in ("EXEC", "DISCARD")
    yield from (Exchange(None, frame(value)) for value in replies)


def _keys(name: str, arguments: list[Any]) -> list[Any]:
    """Return the keys among the arguments of a command."""
    if _ROUTINE.fullmatch(name):
        return []
    if name in _SCRIPTS:  # the script, the number of keys, the keys, and other arguments
        count = _raw(arguments[1]) if len(arguments) > 1 else ""
        return arguments[2 : 2 + int(count)] if count.isdecimal() else []
    words = [_raw(argument).upper() for argument in arguments] if name.startswith("XREAD") else []
    if "STREAMS" in words:  # the keys, then an id for each
        rest = arguments[words.index("STREAMS") + 1 :]
        return rest[: len(rest) // 2]
    return arguments[next((part for names, part in _KEYS if names.fullmatch(name)), slice(1))]


def _command_text(name: str, arguments: list[Any], describe: Describe) -> str:
    """Return a command as text. A script has its keys in brackets, and then its other arguments."""
    if name not in _SCRIPTS:
        return " ".join((name, *_items(arguments, describe)))
    keys = _keys(name, arguments)
    script = [] if name.startswith("EVALSHA") else _items(arguments[:1], describe)  # a hash tells a reader nothing
    return " ".join((name, *script, _text(keys, describe), *_items(arguments[2 + len(keys) :], describe)))


def _raw(content: Any) -> str:
    return content.decode(errors="backslashreplace") if isinstance(content, bytes) else str(content)


def _effect(name: str, reply: PayloadFrame | None = None) -> RequestEffect:
    if _ROUTINE.fullmatch(name):
        return RequestEffect.ROUTINE
    if name in (*_SCRIPTS, *_OTHER_PROTOCOL):  # a script without `return` replies nil, whatever it has written
        return (
            RequestEffect.READ if reply and (reply.text == "[]" or _READS.fullmatch(name)) else RequestEffect.MAY_WRITE
        )
    is_read = _READS.fullmatch(name) or _SUBSCRIPTION.fullmatch(name) or (reply and reply.text in _NOTHING)
    return RequestEffect.READ if is_read else RequestEffect.WRITE


def _without_credentials(name: str, arguments: list[Any]) -> list[Any]:
    """Return the arguments of a command, with `HIDDEN` for each credential."""
    if name not in _WITH_CREDENTIALS:
        return arguments
    shown, to_hide = [], len(arguments) if name == "AUTH" else 0
    for argument in arguments:
        word = _raw(argument).upper()
        shown.append(HIDDEN if to_hide or (name == "ACL" and word.startswith((">", "<", "#", "!"))) else argument)
        if to_hide:
            to_hide -= 1
        elif _BEFORE_CREDENTIAL.fullmatch(word):
            to_hide = 2 if name == "HELLO" or word == "AUTH2" else 1  # these have a user before the password
    return shown


def _shown_reply(name: str, arguments: list[Any], reply: _Value) -> Any:
    """Return the content of a reply without credentials. An error may quote the arguments, and `CONFIG GET` returns passwords."""
    if reply.marker in b"-!" and HIDDEN in arguments:
        return _QUOTED.sub(HIDDEN, _raw(reply.content))
    return _without_credentials(name, reply.content) if isinstance(reply.content, list) else reply.content


def _values(data: bytes) -> Iterator[_Value]:
    """Yield the values of a stream, up to one that is cut off or malformed."""
    start = 0
    with suppress(ValueError, RecursionError):
        while start < len(data):
            content, end = _parse(data, start)
            yield _Value(start, end, data[start : start + 1], content)
            start = end


def _parse(data: bytes, at: int) -> tuple[Any, int]:
    """Return the content of the value at an index, and its end. Raise `ValueError` if there is none."""
    end = data.index(b"\r\n", at + 1) + 2
    marker, line = data[at : at + 1], data[at + 1 : end - 2]
    if marker == b"_" or (marker in b"$*" and line == b"-1"):
        return "nil", end
    if marker in b"+-:#,(":
        return line.decode(errors="replace"), end
    count = int(line)
    if marker in b"$!=" and 0 <= count <= len(data) - end - 2:
        return data[end : end + count], end + count + 2
    if marker not in b"*~>%|":
        raise ValueError(marker)
    items = []
    for _ in range(count * 2 if marker in b"%|" else count):
        item, end = _parse(data, end)
        items.append(item)
    return _parse(data, end) if marker == b"|" else (items, end)  # attributes precede the value


def _text(content: Any, describe: Describe) -> str:
    if isinstance(content, list):
        return f"[{', '.join(_items(content, describe))}]"
    if isinstance(content, str):
        return content
    if _WORD.fullmatch(content) and content != b"nil":
        return str(content.decode())
    text = describe(content)
    return text if text.startswith(("'", '"', "[")) else f"{{{text}}}"


def _items(content: list[Any], describe: Describe) -> list[str]:
    more = len(content) - _MAX_ITEMS
    return [*(_text(item, describe) for item in content[:_MAX_ITEMS]), *([f"... {more} more"] if more > 0 else [])]


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges, credentials=_INLINE_CREDENTIALS)
