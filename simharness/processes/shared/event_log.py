"""Collect a peer's events, and normalise them so that equal runs produce equal events.

Events come from the simulator (`add`) and from the output of the code under test (`print` and
`add_own_event`). Values become plain data, without memory addresses or temporary paths.
"""

import json
import numbers
import re
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final, TypeGuard

from simharness.processes.shared.program_events import MASKED_ADDRESS, OBJECT_TAG, PROGRAM_PRINTED, tagged
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.support.internal_names import FrameFilter, without_internals
from simharness.support.safe_repr import without_shortened_addresses

_SHORTENED_REPR: Final = re.compile(r"<[^<>\n]{12}\.\.\.[^<>\n]{13}>")
"""An object that `reprlib` has cut to 30 characters, as in the messages of asyncio."""
_OBJECT_TEXT: Final = re.compile(r"<.* at 0x\.\.\.>")
_MIN_INTEGER: Final = -(2**63)
_MAX_INTEGER: Final = 2**64 - 1
_LAST_LINES: Final = 12
_MAX_COMMON_PATH_CHARS: Final = 12
"""A shorter start of the directory may be the program's own text, as in `Cleaning /tmp...`."""
GUEST_HEAPS: Final = (0x7FFF_F000_0000, 0xFFFF_F000_0000)
"""Where Linux maps memory if addresses are not random, as in an executable: on x86-64 and on arm64."""
_NUMBER: Final = re.compile(r"\b0x[0-9a-fA-F]{6,16}\b")
_ALIGNMENT: Final = 8
_HEAP_BYTES: Final = 1 << 30
_MAPPED: Final = range(1 << 32, 1 << 48)
"""Where a 64-bit process maps memory. Only an interpreter that is not position-independent has objects below."""


def is_event(value: object) -> TypeGuard[Mapping[Any, Any]]:
    """Tell whether a printed or logged value is an event of the code under test: a mapping with a `kind`."""
    if not isinstance(value, Mapping):
        return False
    kind = value.get("kind")
    return isinstance(kind, str) and bool(kind)


def printed_event(line: str) -> Mapping[str, Any] | None:
    """Return the event that a line of output stands for, if it is a JSON object with a `kind`."""
    if not (line.startswith("{") and '"kind"' in line):  # few lines are worth parsing
        return None
    try:
        fields = json.loads(line)
    except (ValueError, RecursionError):
        return None
    # A kind that the engine reserves is treated as plain text, since users cannot change a third-party server's output.
    return fields if is_event(fields) and fields["kind"] not in ENGINE_EVENTS else None


class EventLog:
    """Buffers events until the runtime calls `take` at the end of a turn, when the program waits again.

    Assertions may read the program's output, so it loses only our internals and what differs between runs (`masked`).
    Our own descriptions, such as tracebacks, also get shorter paths (`text`). Set `directory` and
    call `remember_search_path` before recording, or paths are left as they are.

    Args:
        heaps: An address in each heap of the program.
    """

    def __init__(self, heaps: Sequence[int] = GUEST_HEAPS) -> None:
        self._heaps = heaps
        self._events: list[dict[str, Any]] = []
        self._incomplete_lines: dict[str, bytes] = {}  # by stream
        self._frame_filters: defaultdict[str, FrameFilter] = defaultdict(FrameFilter)  # by stream
        self.last_lines: deque[str] = deque(maxlen=_LAST_LINES)
        """The latest printed lines. They explain a failure that has no traceback."""
        self._path_prefixes = re.compile("(?!)")  # matches nothing
        self.directory = "."
        """The program's working directory, which events show as a dot."""
        self.is_closed = False
        """Whether the run has ended. The program may run on, but new events are dropped by default."""

    def record(self, kind: str, fields: dict[str, Any], *, even_if_closed: bool = False) -> None:
        """Record an event whose fields are already plain and masked."""
        if even_if_closed or not self.is_closed:
            self._events.append({"kind": kind, **fields})

    def add(self, kind: str, /, **fields: Any) -> None:
        """Record a simulator event, unless the run has ended."""
        self.record(kind, _to_plain(fields, self.text))

    def add_even_if_closed(self, kind: str, /, **fields: Any) -> None:
        """Record a simulator event, even after the end of the run."""
        self.record(kind, _to_plain(fields, self.text), even_if_closed=True)

    def add_own_event(self, fields: Mapping[Any, Any]) -> None:
        """Record an event that the code under test has printed or logged. It must satisfy `is_event`."""
        if not self.is_closed:
            others = {str(name): value for name, value in fields.items() if name != "kind"}
            self.record(fields["kind"], _to_plain(others, self.masked))

    def print(self, stream: str, data: bytes) -> None:
        """Record each complete line. A JSON object with a `kind` is an event of that kind; other lines are `ProgramPrinted`."""
        buffered = self._incomplete_lines.get(stream, b"") + data
        *lines, incomplete_line = buffered.split(b"\n")
        self._incomplete_lines[stream] = incomplete_line
        for line in lines:
            text = line.decode("utf-8", "backslashreplace")
            if (fields := printed_event(text)) is not None:
                self.add_own_event(fields)
            elif self._frame_filters[stream].keeps(text):
                self.last_lines.append(text)
                self.record(PROGRAM_PRINTED, {"stream": stream, "text": self.masked(text)})

    def finish_lines(self) -> None:
        """Record printed text without a final line break."""
        for stream in [stream for stream, part in self._incomplete_lines.items() if part]:
            self.print(stream, b"\n")

    def take(self) -> list[dict[str, Any]]:
        """Return the events since the last call."""
        events = self._events
        self._events = []
        return events

    def remember_search_path(self) -> None:
        """Make `text` strip the current `sys.path` entries from file names."""
        # A system Python shares its prefix with all other software, whose paths must stay whole.
        python_prefixes = [prefix for prefix in (sys.prefix, sys.base_prefix) if prefix not in ("/usr", "/usr/local")]
        prefixes = sorted([*sys.path, *python_prefixes], key=len, reverse=True)
        self._path_prefixes = re.compile("|".join(re.escape(f"{prefix}/") for prefix in prefixes if prefix))

    def masked(self, value: object) -> str:
        """Return a string without memory addresses, our internals, and the random name of the program's directory."""
        text = _without_cut_directory(without_internals(str(value)), self.directory)
        text = mask_addresses(text.replace(self.directory, "."), self._heaps)
        if "..." in text:
            text = _SHORTENED_REPR.sub(lambda match: without_shortened_addresses(match[0]), text)
        return text.encode("utf-8", "backslashreplace").decode()

    def text(self, value: object) -> str:
        """Return a masked string for a report, with short paths of modules."""
        text = self.masked(without_shortened_addresses(str(value)))
        return self._path_prefixes.sub("", text) if "/" in text else text


def _without_cut_directory(text: str, directory: str) -> str:
    """Remove what is left of a directory's path where pytest or `reprlib` has cut the middle out of a `repr`.

    The directory's own name is not random, so the end of the path counts only if it is longer than that.
    """
    if "..." not in text:
        return text
    name = directory.rpartition("/")[2]
    heads = [directory[:size] for size in range(len(directory) - 1, 1, -1)]
    tails = [directory[start:] for start in range(1, len(directory) - len(name) - 1)]
    pieces = text.split("...")
    for index in range(len(pieces) - 1):
        before, after = pieces[index : index + 2]
        head = next(filter(before.endswith, heads), "")
        is_in_repr = "'" in before and after != ""
        if is_in_repr or len(head) > _MAX_COMMON_PATH_CHARS:
            pieces[index] = before.removesuffix(head)
        pieces[index + 1] = after.removeprefix(next(filter(after.startswith, tails), ""))
    return "...".join(pieces)


def _to_plain(value: object, as_text: Callable[[object], str]) -> Any:
    """Convert a value to plain data. Numbers and times that JSON lacks are tagged, and other objects become strings."""
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, str):
        return as_text(str.__str__(value))  # for a string enum, this gives the value rather than the name
    if isinstance(value, numbers.Integral) and _MIN_INTEGER <= int(value) <= _MAX_INTEGER:
        return int(value)
    if (table := tagged(value)) is not None:
        return table
    if isinstance(value, Mapping):
        items = {as_text(key): _to_plain(item, as_text) for key, item in value.items()}
        # Keys with the same text would hide each other.
        return items if len(items) == len(value) else {OBJECT_TAG: as_text(value)}
    if isinstance(value, Sequence):
        return [_to_plain(item, as_text) for item in value]
    if isinstance(value, AbstractSet):
        return sorted((_to_plain(item, as_text) for item in value), key=repr)
    if type(value).__module__ == "numpy" and hasattr(value, "tolist"):
        return _to_plain(value.tolist(), as_text)
    text = as_text(value)
    return {OBJECT_TAG: text} if _OBJECT_TEXT.fullmatch(text) else text


def mask_addresses(text: str, heaps: Sequence[int]) -> str:
    """Return a string without its memory addresses. `heaps` has an address in each heap of the process that has written it.

    Most hexadecimal numbers are data, such as keys and offsets, and must be kept. So a number
    is masked only if it is aligned, and either lies near the process's heap or appears in a `repr`
    such as `<Order object at 0x7f10>`. The second case also covers addresses from other peers.

    Numbering the addresses would keep objects distinct, but is not deterministic because Python reuses
    memory. Instead, `MaskedString` prevents two masked strings from being taken as equal.
    """

    def mask(match: re.Match[str]) -> str:
        number = int(match[0], 16)
        start = match.start()
        is_near_heap = any(abs(number - heap) < _HEAP_BYTES for heap in heaps)
        is_in_repr = text.endswith(" at ", 0, start) and text.count("<", 0, start) > 0 and ">" in text[start:]
        # Outside the usual range, a number is probably data, so we require both signs.
        is_address = (is_near_heap or is_in_repr) if number in _MAPPED else (is_near_heap and is_in_repr)
        return MASKED_ADDRESS if is_address and number % _ALIGNMENT == 0 else match[0]

    return _NUMBER.sub(mask, text) if "0x" in text else text
