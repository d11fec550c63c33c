"""The file to which the Antithesis SDKs write a program's assertions, as one JSON *record* per line.

Each peer's environment names a device for that. A file on the disk would lose records: most SDKs
truncate it when a process starts, and none syncs it. The device records each assertion at once, as
an `SDK_RECORD` event, which `host/sdk_assertions.py` then interprets.
"""

import json
import re
from collections.abc import Hashable
from typing import Final

from simharness.processes.shared.event_log import EventLog

SDK_VARIABLE: Final = "ANTITHESIS_SDK_LOCAL_OUTPUT"
SDK_DEVICE: Final = "/dev/antithesis"
SDK_RECORD: Final = "ProgramSdkRecord"
ASSERTION_KEY: Final = "antithesis_assert"
"""Other records hold the SDK's version, guidance for the search of Antithesis, or the program's own events."""
VARIABLE_CHANGED: Final = f"a process has changed {SDK_VARIABLE}, so its assertions are not checked. Do not set it"
_STRING: Final = re.compile(rb'"(?:[^"\\]|\\.)*+(?P<end>")?')


class SdkOutput:
    """Splits the data that is written to `SDK_DEVICE` into records."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._incomplete_records: dict[Hashable, bytes] = {}

    def write(self, writer: Hashable, data: bytes) -> None:
        """Record each complete assertion. `writer` identifies the open file, because a long record takes several writes."""
        data = self._incomplete_records.pop(writer, b"") + data
        *records, rest = _STRING.sub(_escape_line_breaks, data).split(b"\n")
        # Rust writes the line break separately, so a crash or another thread's record may come before it.
        if _is_json(rest):
            records.append(rest)
        elif rest:
            self._incomplete_records[writer] = rest
        for record in records:
            text = record.decode("utf-8", "replace")
            if ASSERTION_KEY in text:
                self._log.record(SDK_RECORD, {"text": self._log.masked(text)})


def _escape_line_breaks(string: re.Match[bytes]) -> bytes:
    """The C++ SDK does not escape them. A string without an end belongs to a record that is cut off."""
    return string[0].replace(b"\n", rb"\n") if string["end"] else string[0]


def _is_json(data: bytes) -> bool:
    try:
        json.loads(data)
    except (ValueError, RecursionError):
        return False
    return True
