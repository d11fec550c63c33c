"""SHA-256 digests that show whether two runs were identical.

`events_digest` works on records in memory, and `bundle_digest` on the files of a run's bundle.
"""

import hashlib
import os
import re
from collections.abc import Iterable, Iterator
from itertools import repeat
from pathlib import Path

from simharness.simulator.bundle.event_encoding import encode_line
from simharness.simulator.bundle.files import open_regular, structured_io
from simharness.simulator.bundle.manifest import EVENTS, VERDICTS
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.engine.records import Record, SnapshotRecord

_READ_BYTES = 2**20
_ASSERTION_MESSAGE = re.compile(rb"AssertionError: .{0,2000}( \([^()\n]{1,255}, line \d+\))")


def event_sort_key(record: Record) -> tuple[int, int]:
    """Return the key that sorts event records as in a bundle: by time, then by sequence."""
    return record.virtual_time_ns, record.sequence


def event_lines(records: Iterable[Record]) -> Iterator[bytes]:
    """Yield the event lines of `records` in bundle order, newline included. `records` may come in any order."""
    events = [record for record in records if not isinstance(record, SnapshotRecord)]
    events.sort(key=event_sort_key)
    reused_envelope: dict[str, object] = {}
    return map(encode_line, events, repeat(reused_envelope))


def events_digest(records: Iterable[Record]) -> str:
    """Return the value of `events_ndjson_sha256` in the manifest of a bundle of these records."""
    digest = hashlib.sha256()
    for line in event_lines(records):
        digest.update(line)
    return digest.hexdigest()


def bundle_digest(root: Path) -> str:
    """Return the SHA-256, in hex, over events, snapshots in path order, and verdicts (if there are any).

    The manifest is left out, because equal runs may differ in version and architecture.
    """
    digest = hashlib.sha256()
    bundle = Bundle(root)
    for path in (EVENTS, *bundle.snapshot_paths()):
        with structured_io(root), open_regular(root.joinpath(path)) as file:
            while block := file.read(_READ_BYTES):
                digest.update(block)
    if os.path.lexists(root.joinpath(VERDICTS)):
        digest.update(comparable_verdicts(bundle.read(VERDICTS)))
    return digest.hexdigest()


def comparable_verdicts(data: bytes) -> bytes:
    """Return a `verdicts.json` without the messages of `AssertionError`s. Their files and lines stay.

    pytest rewrites an `assert` to explain its values, so the message depends on which command ran the code.
    """
    return _ASSERTION_MESSAGE.sub(rb"AssertionError\1", data)
