"""Read a bundle, the directory that holds the scenario, events, snapshots and verdicts of one run (§9).

A bundle may come from an untrusted source. The reader therefore refuses symbolic links, limits sizes,
and raises `InputError` for anything malformed. Files are split into lines as bytes, because a JSON
string may contain Unicode line separators. Use `open_checked` to verify the manifest's hashes too.
"""

import hashlib
import os
import re
from collections.abc import Iterator
from functools import cached_property
from heapq import merge
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from simharness.simulator.bundle.event_encoding import read_envelope
from simharness.simulator.bundle.files import (
    MAX_FILE_BYTES,
    convert,
    open_regular,
    read_regular,
    structured_io,
    write_file,
)
from simharness.simulator.bundle.manifest import (
    EVENTS,
    MANIFEST,
    MESSAGES,
    SCENARIO,
    SNAPSHOTS,
    VERDICTS,
    Manifest,
    sha256_hex,
)
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.support.canonical_json import parse
from simharness.support.errors import InputError, Problem, RefusedError
from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import OPENING

_MASKED: Final = OPENING.encode()
_STORED_FAIL: Final = re.compile(rb'"outcome"\s*:\s*"Fail"')


class EventLine(NamedTuple):
    """One line of `events.ndjson`; `line` counts from 0."""

    line: int
    virtual_time_ns: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]


class MessageLine(msgspec.Struct, frozen=True, kw_only=True, rename={"source": "from", "target": "to"}):
    """One line of `messages.ndjson`. `at_ns` is the time of arrival or loss."""

    sent_at_ns: Annotated[int, msgspec.Meta(ge=0)]
    source: str
    target: str
    type_tag: str
    outcome: str
    """`delivered`, `in_flight`, or the reason of the loss."""
    at_ns: Annotated[int, msgspec.Meta(ge=0)] | None
    content: Any


class SnapshotFile(NamedTuple):
    """One file of `snapshots/<host_id>/<number>.json`."""

    virtual_time_ns: int
    host_id: str
    number: int
    kind_tag: str
    snapshot: dict[str, Any]


class Bundle:
    """A bundle directory. Files are read on first use.

    Raises:
        InputError: If `root` is not a directory. Members raise it for a malformed file, or a missing required file.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        if not root.is_dir():
            raise InputError(
                file=str(root), field="(root)", rule="a bundle is a directory; `simharness run` takes a scenario file"
            )

    @cached_property
    def manifest(self) -> Manifest:
        """The manifest. Its hashes are checked for their form, not against the files."""
        return convert(self._read_json(MANIFEST), Manifest, str(self.root.joinpath(MANIFEST)))

    @property
    def scenario_text(self) -> str:
        """The text of `scenario.toml`."""
        try:
            return self.read(SCENARIO).decode()
        except UnicodeDecodeError:
            raise self.malformed(SCENARIO, "(root)", "not UTF-8") from None

    @property
    def verdicts(self) -> list[dict[str, Any]] | None:
        """The verdicts as written, or None if there are none yet."""
        if not os.path.lexists(self.root.joinpath(VERDICTS)):
            return None
        return convert(self._read_json(VERDICTS), list[dict[str, Any]], str(self.root.joinpath(VERDICTS)))

    def has_fail(self) -> bool:
        """Tell whether a stored verdict is Fail. A damaged `verdicts.json` counts if it still shows one."""
        return os.path.lexists(self.root.joinpath(VERDICTS)) and _STORED_FAIL.search(self.read(VERDICTS)) is not None

    def lines(self) -> Iterator[bytes]:
        """Yield the event lines, newline included."""
        with structured_io(self.root), open_regular(self.root.joinpath(EVENTS)) as file:
            while line := file.readline(MAX_FILE_BYTES):
                if len(line) == MAX_FILE_BYTES:
                    raise self.malformed(EVENTS, "(size)", f"a line is longer than {MAX_FILE_BYTES} bytes")
                yield line

    def events(self, *, with_secrets: bool = False) -> Iterator[EventLine]:
        """Yield the events in file order; times never decrease. `with_secrets` reads masked values again, where it can."""
        last_ns = 0
        for number, line in enumerate(self.lines()):
            try:
                at_ns, host_id, kind_tag, event = read_envelope(parse(line), "event")
            except ValueError as error:
                raise self.malformed(EVENTS, f"line {number}", str(error)) from None
            if at_ns < last_ns:
                raise self.malformed(EVENTS, f"line {number}", "virtual_time_ns goes back")
            last_ns = at_ns
            if with_secrets and _MASKED in line:
                event = revealed(event)
            yield tuple.__new__(EventLine, (number, at_ns, host_id, kind_tag, event))  # skips the slow constructor

    def messages(self) -> Iterator[MessageLine]:
        """Yield the messages in the order of sending; none if the bundle has no `messages.ndjson`."""
        if "messages_ndjson_sha256" not in self.manifest:
            return
        path = self.root.joinpath(MESSAGES)
        with structured_io(self.root), open_regular(path) as file:
            for number, line in enumerate(iter(lambda: file.readline(MAX_FILE_BYTES), b"")):
                try:
                    yield convert(parse(line), MessageLine, str(path))
                except ValueError as error:
                    raise self.malformed(MESSAGES, f"line {number}", str(error)) from None

    def snapshots(self) -> Iterator[SnapshotFile]:
        """Yield the snapshots by time, then host, then number. At most one snapshot of each host is held in memory."""
        streams = [self._host_snapshots(host) for host in self._snapshot_hosts()]
        return merge(*streams, key=lambda file: (file.virtual_time_ns, file.host_id, file.number))

    def snapshot_paths(self) -> list[str]:
        """Return the relative paths of all snapshot files, in path order."""
        return sorted(
            f"{SNAPSHOTS}/{host}/{number}.json"
            for host in self._snapshot_hosts()
            for number in self._snapshot_numbers(host)
        )

    def verify(self) -> tuple[Problem, ...]:
        """Compare every hash of the manifest with the file it names; return the mismatches."""
        manifest = self.manifest
        snapshot_hashes = manifest["snapshot_sha256"]
        problems: list[tuple[str, str]] = []
        if sha256_hex(self.read(SCENARIO)) != manifest["scenario_sha256"]:
            problems.append((SCENARIO, "scenario_sha256"))
        if self._sha256(EVENTS) != manifest["events_ndjson_sha256"]:
            problems.append((EVENTS, "events_ndjson_sha256"))
        messages_sha256 = manifest.get("messages_ndjson_sha256")
        if messages_sha256 is not None and self._sha256(MESSAGES) != messages_sha256:
            problems.append((MESSAGES, "messages_ndjson_sha256"))
        present = dict.fromkeys(self.snapshot_paths())
        problems += [
            (path, "snapshot_sha256")
            for path in sorted(present | snapshot_hashes)
            if path not in present or path not in snapshot_hashes or self._sha256(path) != snapshot_hashes[path]
        ]
        return tuple(
            Problem(str(self.root.joinpath(path)), field, "the file and its hash in the manifest do not agree")
            for path, field in problems
        )

    def put_verdicts(self, data: bytes) -> None:
        """Write `verdicts.json` atomically.

        Raises:
            InputError: If the operating system refuses.
        """
        write_file(self.root.joinpath(VERDICTS), data)

    def malformed(self, path: str, field: str, rule: str) -> InputError:
        """Return the error for a malformed file of the bundle."""
        return InputError(file=str(self.root.joinpath(path)), field=field, rule=rule)

    def _snapshot_hosts(self) -> list[str]:
        if not os.path.lexists(self.root.joinpath(SNAPSHOTS)) and not self.manifest["snapshot_sha256"]:
            return []  # Git and many archives drop an empty directory
        names = self._list_directory(SNAPSHOTS)
        for name in names:
            if not is_valid_id(name):
                raise self.malformed(f"{SNAPSHOTS}/{name}", "(names)", ID_RULE)
        return names

    def _snapshot_numbers(self, host: str) -> range:
        """Return the numbers of one host's snapshots: from 0 without a gap."""
        names = self._list_directory(f"{SNAPSHOTS}/{host}")
        expected = {f"{number}.json": None for number in range(len(names))}
        unexpected = [name for name in names if name not in expected]
        if unexpected:
            present = dict.fromkeys(names)
            missing = next(name for name in expected if name not in present)
            rule = f"{missing} is missing, and {unexpected[0]} is not expected"
            raise self.malformed(
                f"{SNAPSHOTS}/{host}", "(names)", f"{rule}: {len(names)} snapshots are named 0.json, 1.json and so on"
            )
        return range(len(names))

    def _list_directory(self, path: str) -> list[str]:
        """Return the sorted file names of a directory of the bundle."""
        directory = self.root.joinpath(path)
        with structured_io(self.root):
            if directory.is_symlink():
                raise self.malformed(path, "(type)", "a link; a bundle holds directories and regular files")
            return sorted(entry.name for entry in directory.iterdir())

    def _host_snapshots(self, host: str) -> Iterator[SnapshotFile]:
        for number in self._snapshot_numbers(host):
            path = f"{SNAPSHOTS}/{host}/{number}.json"
            try:
                at_ns, host_id, kind_tag, snapshot = read_envelope(self._read_json(path), "snapshot")
            except ValueError as error:
                raise self.malformed(path, "(root)", str(error)) from None
            if host_id != host:
                raise self.malformed(path, "host_id", f"lies in the directory of {host}")
            yield SnapshotFile(at_ns, host, number, kind_tag, snapshot)

    def _read_json(self, path: str) -> Any:
        try:
            return parse(self.read(path))
        except ValueError as error:
            raise self.malformed(path, "(root)", f"not JSON: {error}") from None

    def read(self, path: str) -> bytes:
        """Return the bytes of one of the bundle's files."""
        file = self.root.joinpath(path)
        with structured_io(file):
            return read_regular(file)

    def _sha256(self, path: str) -> str:
        file = self.root.joinpath(path)
        with structured_io(file), open_regular(file) as stream:
            return hashlib.file_digest(stream, "sha256").hexdigest()


def open_checked(path: str) -> Bundle:
    """Return the bundle at `path`, or in the folder `bundle` of a failure at `path`, after checking its hashes.

    Raises:
        RefusedError: If it is not a bundle, or a file differs from its hash in the manifest.
    """
    inner = Path(path, "bundle")
    bundle = Bundle(inner if inner.is_dir() else Path(path))
    if problems := bundle.verify():
        raise RefusedError(problems)
    return bundle
