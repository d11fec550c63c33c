"""Read the Redis protocol (RESP2 and RESP3), for fault injection and for reports.

`_Reader` summarises each command during the run, as in `SET order:*`. `_exchanges` pairs commands
with replies for a report, and hides credentials. `exchange.py` explains both passes.

A command is an array of strings, and the server replies in order. Pub/sub messages are *pushed*: they
can arrive between replies. See https://redis.io/docs/latest/develop/reference/protocol-spec/.

A summary omits values, because saved faults use it to find the same request in later runs. The
effect tells searches and reports whether the request can change data:

    command                          summary                 effect
    PING                             PING                    ROUTINE (clients send it by themselves)
    GET order:17                     GET order:*             READ
    EVALSHA 9f3c 1 jobs:7 claim      EVALSHA jobs:* claim    MAY_WRITE
    EXEC, after SET order:17 paid    EXEC of SET order:*     WRITE

A command that no table below lists counts as a write, with its first argument as its key.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from simharness.processes.protocols.exchange import HIDDEN, Describe, Exchange, Intent, WireProtocol
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.processes.shared.interactions import RequestEffect

# The first byte of a value, its marker, gives its type.
_ARRAY: Final = b"*"
_PUSH: Final = b">"
_NULL: Final = b"_"
_ATTRIBUTES: Final = b"|"
_ERROR_MARKERS: Final = b"-!"
_LINE_MARKERS: Final = b"+-:#,("  # simple string, error, integer, boolean, double, big number
_BULK_MARKERS: Final = b"$!="  # string, error, verbatim string
_AGGREGATE_MARKERS: Final = b"*~>%|"  # array, set, push, map, attributes
_MAP_MARKERS: Final = b"%|"

_START: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n")
"""How a client begins: with an array whose first item is a bulk string."""
_WORD: Final = re.compile(rb"[!#-&(-~]{1,80}")
"""A string that can be shown bare: printable ASCII without spaces or quotes."""
_MAX_ITEMS: Final = 12
"""How many items of an array a report shows."""

# Classes of commands, by their upper-case name.
_ROUTINE: Final = re.compile(r"AUTH|CLIENT|COMMAND|HELLO|INFO|PING|QUIT|REPLCONF|SCRIPT|SELECT|MULTI|UNWATCH")
_READS: Final = re.compile(
    r"[MH]?GET|H(MGET|GETALL|KEYS|VALS)"  # strings and hashes
    r"|.?(EXISTS|SCAN|CARD|COUNT)|(.|STR)LEN|.(REV)?RANGE(BY.+)?"  # `.` is the letter of a type, as in ZCARD
    r"|S(MEMBERS|M?ISMEMBER)|Z(SCORE|RANK)"  # sets and sorted sets
    r"|X(READ|PENDING|INFO)|LINDEX|LPOS"  # streams and lists
    r"|P?TTL|KEYS|TYPE|TIME|WATCH|DBSIZE|ECHO"  # any key, or the server
    r"|\w+_RO"  # read-only variants, such as EVAL_RO
)
_SUBSCRIPTION: Final = re.compile(r"[PS]?(UN)?SUBSCRIBE")
_PUSHED: Final = re.compile(rb"[ps]?(message|(un)?subscribe)")
"""The first item of a pushed array in RESP2."""
_OTHER_PROTOCOL: Final = ("SYNC", "PSYNC", "MONITOR")
"""After these commands, replies no longer belong to requests."""
_SCRIPTS: Final = ("EVAL", "EVALSHA", "FCALL", "EVAL_RO", "EVALSHA_RO", "FCALL_RO")
_FIRST_SCRIPT_KEY: Final = 2
"""The arguments of `_SCRIPTS` are the script, the number of keys, the keys, and then any others."""
_KEY_POSITIONS: Final = (
    (re.compile(r"DEL|UNLINK|EXISTS|TOUCH|WATCH|MGET|S(DIFF|INTER|UNION)(STORE)?|[PS]?(UN)?SUBSCRIBE"), slice(None)),
    (re.compile(r"B[LR]POP|BZPOP(MIN|MAX)"), slice(-1)),  # the last argument is the timeout
    (re.compile(r"B?RPOPLPUSH|B?LMOVE|SMOVE|RENAME(NX)?|COPY"), slice(2)),
    (re.compile(r"MSET(NX)?"), slice(None, None, 2)),
    (re.compile(r"XGROUP|XINFO|OBJECT"), slice(1, 2)),
    (re.compile(r"SCAN|CONFIG|WAIT"), slice(0)),
)
"""Which arguments of a command are keys or channels. For other commands it is the first."""
_COMMAND_NAME: Final = re.compile(rb"[A-Za-z][\w.]{0,40}")
_EMPTY_REPLIES: Final = ("nil", "[]")
_KEY_PREFIX: Final = re.compile(r"(?:[A-Za-z_.{}-]{1,40}:){1,3}")
"""The parts of a key that name its type, as in `shop:order:17:items`. The last part may be a value, even without a digit."""
_OPERATION: Final = re.compile(rb"[a-z_]{3,20}")
"""A script that implements several operations usually takes the operation's name as its first argument."""

# Where credentials occur.
_WITH_CREDENTIALS: Final = ("AUTH", "HELLO", "MIGRATE", "CONFIG", "SENTINEL", "ACL")
_BEFORE_CREDENTIAL: Final = re.compile(r"AUTH2?|REQUIREPASS|(MASTER|PRIMARY)AUTH|[A-Z-]+-PASS")
"""An argument that a password follows, as in `CONFIG SET requirepass secret`."""
_INLINE_CREDENTIALS: Final = re.compile(rb"^(?:HELLO \d )?AUTH ([^\r\n]*)", re.IGNORECASE | re.MULTILINE)
"""A login that is sent as a plain line instead of an array."""
_QUOTED: Final = re.compile(r"['`].*", re.DOTALL)
"""The rest of an error message from its first quote, where it may repeat the arguments."""

_MAX_QUEUED: Final = 3
"""How many distinct commands appear in the summary of a transaction."""


class _Value(NamedTuple):
    start: int
    end: int
    marker: bytes
    content: Any
    """`bytes` for a bulk string, `str` for other scalars (null is "nil"), or a list of such contents."""


class _Reader:
    """The `RequestReader` for Redis."""

    def __init__(self) -> None:
        self._has_left_protocol = False
        self._queued: dict[Intent, None] | None = None
        """The distinct commands since `MULTI`, in order, or None outside a transaction.

        They take effect together, so only their `EXEC` counts as a request.
        """

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the intent and the byte length of the first command.

        The length is 0 if the command is incomplete. The intent is None if a transaction only queues it.
        `ValueError` tells the caller to stop using this reader.
        """
        if self._has_left_protocol or not data.startswith(b"*"):
            raise ValueError("not a command of Redis")
        command = next(_split_values(data), None)
        if command is None:
            return None, 0
        match command.content:
            case [bytes(word), *arguments] if _COMMAND_NAME.fullmatch(word):
                name = word.decode().upper()
            case _:
                raise ValueError("not a command of Redis")
        self._has_left_protocol = name in _OTHER_PROTOCOL
        return self._track_transaction(name, _intent_of(name, arguments)), command.end

    def _track_transaction(self, name: str, intent: Intent) -> Intent | None:
        if self._queued is None:
            self._queued = {} if name == "MULTI" else None
            return intent
        if name not in ("EXEC", "DISCARD"):
            self._queued[intent] = None
            return None
        queued = [*self._queued]
        self._queued = None
        if name == "DISCARD" or not queued:
            return Intent(name, RequestEffect.READ)
        summaries = ", ".join(intent.summary for intent in queued[:_MAX_QUEUED])
        return Intent(f"EXEC of {summaries}", max(RequestEffect.READ, *(intent.effect for intent in queued)))


def _intent_of(name: str, arguments: list[Any]) -> Intent:
    """Return the intent of a command. Its summary is its name, and the prefix of its first key."""
    keys = _find_keys(name, arguments)
    words = [name]
    if keys and (prefix := _KEY_PREFIX.match(_as_string(keys[0]))):
        words.append(f"{prefix[0]}*")
    if name in _SCRIPTS:
        # The script's hash is left out. Otherwise a saved fault would stop matching once the script is fixed.
        match arguments[_FIRST_SCRIPT_KEY + len(keys) :]:
            case [bytes(operation), *_] if _OPERATION.fullmatch(operation):
                words.append(operation.decode())
    return Intent(" ".join(words), _effect(name))


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the commands of a connection with their replies, and the messages of its subscriptions."""
    replies = _split_values(received)
    has_subscribed = False
    transaction_count = 0
    in_transaction = False

    def frame(value: _Value) -> PayloadFrame:
        return PayloadFrame(value.start, value.end, _format_value(value.content, describe))

    for command in _split_values(sent):
        if not (isinstance(command.content, list) and command.content):
            return
        name = _format_value(command.content[0], describe).upper()
        arguments = _without_credentials(name, command.content[1:])
        keys = tuple(_as_string(key) for key in _find_keys(name, arguments))
        request = PayloadFrame(command.start, command.end, _command_text(name, arguments, describe))
        if _SUBSCRIPTION.fullmatch(name) or name in _OTHER_PROTOCOL:
            yield Exchange(request, None, RequestEffect.READ, expects_reply=False, touches=keys)
            if name in _OTHER_PROTOCOL:
                return
            has_subscribed = True
            continue
        value = next(replies, None)
        while value is not None and _is_pushed(value, has_subscribed=has_subscribed):
            yield Exchange(None, frame(value))
            value = next(replies, None)
        if name == "MULTI":
            transaction_count += 1
            in_transaction = True
        reply = frame(value._replace(content=_shown_reply(name, arguments, value))) if value else None
        effect, is_error = _classify_outcome(name, arguments, value, reply)
        yield Exchange(request, reply, effect, is_error, transaction_count if in_transaction else 0, touches=keys)
        if name in ("EXEC", "DISCARD"):
            in_transaction = False
    yield from (Exchange(None, frame(value)) for value in replies)


class _Outcome(NamedTuple):
    effect: RequestEffect
    is_error: bool


def _classify_outcome(name: str, arguments: list[Any], value: _Value | None, reply: PayloadFrame | None) -> _Outcome:
    """Classify a command for a report. `value` and `reply` are its parsed and formatted reply, if it got one."""
    # Clients expect two errors: an older server rejects `CLIENT SETINFO`, and NOSCRIPT makes them load the script.
    is_probe = name == "CLIENT" or (reply is not None and reply.text.startswith("NOSCRIPT "))
    is_error = value is not None and value.marker in _ERROR_MARKERS and not is_probe
    effect = RequestEffect.ROUTINE if is_probe else _effect(name, reply)
    if _creates_key_on_nil(name, arguments):
        effect = RequestEffect.WRITE
    return _Outcome(effect, is_error)


def _is_pushed(value: _Value, *, has_subscribed: bool) -> bool:
    if has_subscribed and value.marker == _ARRAY and value.content:
        # RESP2 has no push type. It sends an array that starts with a word such as "message".
        kind = value.content[0]
        return isinstance(kind, bytes) and _PUSHED.fullmatch(kind) is not None
    return value.marker == _PUSH


def _find_keys(name: str, arguments: list[Any]) -> list[Any]:
    """Return the keys among the arguments of a command."""
    if _ROUTINE.fullmatch(name):
        return []
    if name in _SCRIPTS:
        count = _as_string(arguments[1]) if len(arguments) > 1 else ""
        return arguments[_FIRST_SCRIPT_KEY : _FIRST_SCRIPT_KEY + int(count)] if count.isdecimal() else []
    words = [_as_string(argument).upper() for argument in arguments] if name.startswith("XREAD") else []
    if "STREAMS" in words:  # the keys, then an id for each
        rest = arguments[words.index("STREAMS") + 1 :]
        return rest[: len(rest) // 2]
    for commands, key_positions in _KEY_POSITIONS:
        if commands.fullmatch(name):
            return arguments[key_positions]
    return arguments[:1]


def _command_text(name: str, arguments: list[Any], describe: Describe) -> str:
    """Return a command as text. A script has its keys in brackets, and then its other arguments."""
    if name not in _SCRIPTS:
        return " ".join((name, *_format_items(arguments, describe)))
    keys = _find_keys(name, arguments)
    # The hash of a script tells a reader nothing.
    script = [] if name.startswith("EVALSHA") else _format_items(arguments[:1], describe)
    return " ".join(
        (
            name,
            *script,
            _format_value(keys, describe),
            *_format_items(arguments[_FIRST_SCRIPT_KEY + len(keys) :], describe),
        )
    )


def _as_string(content: Any) -> str:
    return content.decode(errors="backslashreplace") if isinstance(content, bytes) else str(content)


def _effect(name: str, reply: PayloadFrame | None = None) -> RequestEffect:
    """Classify a command. Given its reply, a write that returned nothing counts as a read."""
    if _ROUTINE.fullmatch(name):
        return RequestEffect.ROUTINE
    if name in (*_SCRIPTS, *_OTHER_PROTOCOL):  # a script without `return` replies nil, whatever it has written
        if reply and (reply.text == "[]" or _READS.fullmatch(name)):
            return RequestEffect.READ
        return RequestEffect.MAY_WRITE
    is_read = _READS.fullmatch(name) or _SUBSCRIPTION.fullmatch(name) or (reply and reply.text in _EMPTY_REPLIES)
    return RequestEffect.READ if is_read else RequestEffect.WRITE


def _creates_key_on_nil(name: str, arguments: list[Any]) -> bool:
    """Return whether a nil reply means that the command has created its key, which had no old value."""
    if name == "SET":
        options = {_as_string(option).upper() for option in arguments[2:]}
        return "GET" in options and options.isdisjoint(("XX", "IFEQ", "IFDEQ"))
    return name == "GETSET"


def _without_credentials(name: str, arguments: list[Any]) -> list[Any]:
    """Return the arguments of a command, with `HIDDEN` for each credential."""
    if name not in _WITH_CREDENTIALS:
        return arguments
    shown = []
    to_hide = len(arguments) if name == "AUTH" else 0
    for argument in arguments:
        word = _as_string(argument).upper()
        is_acl_password = name == "ACL" and word.startswith((">", "<", "#", "!"))
        shown.append(HIDDEN if to_hide or is_acl_password else argument)
        if to_hide:
            to_hide -= 1
        elif _BEFORE_CREDENTIAL.fullmatch(word):
            to_hide = 2 if name == "HELLO" or word == "AUTH2" else 1  # these have a user before the password
    return shown


def _shown_reply(name: str, arguments: list[Any], reply: _Value) -> Any:
    """Return the content of a reply without credentials. An error may quote the arguments, and `CONFIG GET` returns passwords."""
    if reply.marker in _ERROR_MARKERS and HIDDEN in arguments:
        return _QUOTED.sub(HIDDEN, _as_string(reply.content))
    return _without_credentials(name, reply.content) if isinstance(reply.content, list) else reply.content


def _split_values(data: bytes) -> Iterator[_Value]:
    """Yield the values of a stream, up to one that is cut off or malformed."""
    start = 0
    with suppress(ValueError, RecursionError):
        while start < len(data):
            content, end = _parse_value(data, start)
            yield _Value(start, end, data[start : start + 1], content)
            start = end


def _parse_value(data: bytes, at: int) -> tuple[Any, int]:
    """Parse the value at offset `at` into its content and end offset. Raise `ValueError` if it is incomplete."""
    end = data.index(b"\r\n", at + 1) + 2
    marker = data[at : at + 1]
    line = data[at + 1 : end - 2]
    if marker == _NULL or (marker in b"$*" and line == b"-1"):  # RESP2 writes null as a length of -1
        return "nil", end
    if marker in _LINE_MARKERS:
        return line.decode(errors="replace"), end
    count = int(line)
    if marker in _BULK_MARKERS and 0 <= count <= len(data) - end - 2:  # a CRLF follows the data
        return data[end : end + count], end + count + 2
    if marker not in _AGGREGATE_MARKERS:
        raise ValueError(marker)
    items = []
    for _ in range(count * 2 if marker in _MAP_MARKERS else count):
        item, end = _parse_value(data, end)
        items.append(item)
    if marker == _ATTRIBUTES:  # metadata, which precedes the real value
        return _parse_value(data, end)
    return items, end


def _format_value(content: Any, describe: Describe) -> str:
    if isinstance(content, list):
        return f"[{', '.join(_format_items(content, describe))}]"
    if isinstance(content, str):
        return content
    if _WORD.fullmatch(content) and content != b"nil":
        return str(content.decode())
    text = describe(content)
    return text if text.startswith(("'", '"', "[")) else f"{{{text}}}"


def _format_items(content: list[Any], describe: Describe) -> list[str]:
    items = [_format_value(item, describe) for item in content[:_MAX_ITEMS]]
    if len(content) > _MAX_ITEMS:
        items.append(f"... {len(content) - _MAX_ITEMS} more")
    return items


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges, credentials=_INLINE_CREDENTIALS)
