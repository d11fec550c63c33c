"""Write the records of a run to a bundle directory, either completely or not at all (§3.2, §9).

The engine passes each event and state snapshot to `BundleWriter.write_record`. Records are streamed
to disk and sorted there, so a long run needs little memory. `manifest.py` lists a bundle's files.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

from msgspec.structs import replace

from simharness.simulator.bundle.event_encoding import encode_line, encode_snapshot
from simharness.simulator.bundle.external_sort import DEFAULT_LIMIT, LineFile
from simharness.simulator.bundle.files import replace_directory, structured_io, temporary_directory
from simharness.simulator.bundle.manifest import (
    EVENTS,
    MANIFEST,
    MESSAGES,
    SCENARIO,
    SNAPSHOTS,
    VERDICTS,
    RunFacts,
    check_bundle_output,
    manifest,
    sha256_hex,
)
from simharness.simulator.bundle.masking import masked_json, masked_record, secrets_of_file
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.engine.call_trace import UNDECODABLE, Message, decoded_content
from simharness.simulator.engine.execution import Termination
from simharness.simulator.engine.records import Record, SnapshotRecord
from simharness.simulator.scenario.scenario import is_valid_id
from simharness.support import canonical_json
from simharness.support.canonical_json import pretty
from simharness.support.errors import InputError
from simharness.support.safe_repr import shown
from simharness.support.units import U64_MAX


class BundleWriter:
    """A `RecordSink` that writes the bundle `final`.

    Everything is written to a hidden temporary directory beside `final`, and `finish` renames it. `final` may be missing, an empty
    directory, or an older bundle, which stays until it is replaced. The writer is a context manager. If its block ends without
    `finish`, the bundle is removed or, with `keep_partial`, finished as aborted.

    Args:
        final: The path of the bundle.
        scenario_toml: The resolved scenario. The bundle holds its secrets only as references.
        facts: Facts about the run for the manifest.
        keep_partial: Keep the written records if the run is aborted.
        memory_limit: The maximum number of event lines in memory.

    Raises:
        InputError: If `final` is something other than a bundle, or cannot be written.
    """

    def __init__(
        self,
        final: Path,
        *,
        scenario_toml: str,
        facts: RunFacts,
        keep_partial: bool = False,
        memory_limit: int = DEFAULT_LIMIT,
    ) -> None:
        self._final = final
        self._facts = facts
        self._keep_partial = keep_partial
        self._scenario_toml = scenario_toml.encode()
        self._secrets = secrets_of_file(scenario_toml)
        check_bundle_output(final)
        with structured_io(final), ExitStack() as cleanup:
            temporary = cleanup.enter_context(temporary_directory(final))
            self._partial = temporary / "new"
            self._partial.joinpath(SNAPSHOTS).mkdir(parents=True)
            self._partial.joinpath(SCENARIO).write_bytes(self._scenario_toml)
            self._events = LineFile(self._partial.joinpath(EVENTS), temporary, memory_limit)
            self._cleanup = cleanup.pop_all()
        self.messages: Callable[[], Iterable[bytes] | None] = lambda: None
        """Returns the lines of `messages.ndjson` when the run has ended, or None for a bundle without that file."""
        self._snapshots = SnapshotFiles(self._partial)
        self._envelope: dict[str, Any] = {}
        """A scratch dictionary that `encode_line` reuses for every event."""
        self._is_open = True
        """True until the bundle is finished or abandoned."""

    def write_record(self, record: Record) -> None:
        """Add one record, in any order.

        Raises:
            EngineAbort: `unwritable-event` or `unwritable-snapshot`, if a host's JSON cannot be written to a bundle.
            InputError: If the operating system refuses a write.
        """
        if self._secrets:
            record = masked_record(record, self._secrets)
        try:
            if type(record) is SnapshotRecord:
                self._snapshots.add(record)
            else:
                line = encode_line(record, self._envelope)  # type: ignore[arg-type]  # mypy does not narrow here
                self._events.add(record.virtual_time_ns, record.sequence, line)
        except OSError:
            # Entered only after an error, to save a context manager per record.
            with structured_io(self._final):
                raise

    def finish(
        self,
        termination: Termination,
        *,
        finalize_received: bool,
        judge: Callable[[Bundle], object] | None = None,
    ) -> Path:
        """Complete the bundle and rename it to `final`; return its path.

        Args:
            termination: How the run ended.
            finalize_received: Whether all hosts of the run were finalised; a field of the manifest.
            judge: Called with the complete but still hidden bundle; writes the verdicts. If it raises,
                `keep_partial` keeps the bundle as aborted, without verdicts.

        Raises:
            InputError: If the operating system refuses a write, or something else was written at `final` in the meantime.
        """
        assert self._is_open, "a bundle is finished once"
        with structured_io(self._final), ExitStack() as cleanup:
            # The files can be completed only once, so `__exit__` must not try again after an error.
            cleanup.callback(self.abandon)
            termination = replace(termination, detail=self._secrets.mask(termination.detail))
            build_manifest = partial(
                manifest,
                self._facts,
                scenario_sha256=sha256_hex(self._scenario_toml),
                events_sha256=self._events.finish(),
                messages_sha256=self._write_messages(),
                snapshot_sha256=self._snapshots.finish(),
            )
            facts = build_manifest(termination=termination, finalize_received=finalize_received)
            self._partial.joinpath(MANIFEST).write_bytes(pretty(facts))
            try:
                if judge is not None:
                    judge(Bundle(self._partial))
            except BaseException as error:
                if self._keep_partial:
                    facts = build_manifest(termination=self._aborted_by(error), finalize_received=False)
                    self._partial.joinpath(MANIFEST).write_bytes(pretty(facts))
                    self._partial.joinpath(VERDICTS).unlink(missing_ok=True)
                    replace_directory(self._partial, self._final, self._check_replaceable)
                raise
            replace_directory(self._partial, self._final, self._check_replaceable)
        return self._final

    def _check_replaceable(self, final: Path) -> None:
        """Refuse to replace the failing bundle in a failure's folder by a run that does not fail."""
        check_bundle_output(final)
        is_in_failure_folder = final.name == "bundle" and final.with_name("report.md").exists()
        if (
            is_in_failure_folder
            and final.is_dir()
            and Bundle(final).has_fail()
            and not Bundle(self._partial).has_fail()
        ):
            rule = "holds the evidence of a failure, and this run does not fail. Name another directory"
            raise InputError(file=str(final), field="out", rule=rule)

    def _aborted_by(self, error: BaseException) -> Termination:
        detail = self._secrets.mask(f"{type(error).__name__}: {error}")
        return Termination(reason="aborted", at_ns=self._events.latest_ns, detail=detail)

    def _write_messages(self) -> str | None:
        """Write the messages of the run, if there are any to write. Return the hash of the file."""
        lines = self.messages()
        if lines is None:
            return None
        digest = hashlib.sha256()
        with self._partial.joinpath(MESSAGES).open("wb") as file:
            for unmasked_line in lines:
                line = masked_json(unmasked_line.rstrip(b"\n"), self._secrets) + b"\n"
                digest.update(line)
                file.write(line)
        return digest.hexdigest()

    def abandon(self) -> None:
        """Close the writer, and remove everything that is still in its temporary directory."""
        self._is_open = False
        self._events.close()
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if not self._is_open:
            return
        try:
            if self._keep_partial and error is not None:
                self.finish(self._aborted_by(error), finalize_received=False)
        finally:
            if self._is_open:
                self.abandon()


class _WrittenSnapshot(NamedTuple):
    """One file: its sort key, the number in its name, its SHA-256."""

    at_ns: int
    sequence: int
    number: int
    sha256: str


class SnapshotFiles:
    """Writes each snapshot on arrival; `finish` renumbers the files of hosts whose snapshots arrived out of order."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._written_by_host: dict[str, list[_WrittenSnapshot]] = {}

    def add(self, record: SnapshotRecord) -> None:
        """Write one snapshot."""
        host = record.host_id
        written = self._written_by_host.get(host)
        if written is None:
            assert is_valid_id(host), host  # the id becomes a directory name
            self._root.joinpath("snapshots", host).mkdir()
            written = self._written_by_host[host] = []
        data = encode_snapshot(record)
        self._file(host, len(written)).write_bytes(data)
        sha256 = hashlib.sha256(data).hexdigest()
        written.append(_WrittenSnapshot(record.virtual_time_ns, record.sequence, len(written), sha256))

    def finish(self) -> dict[str, str]:
        """Return the SHA-256 of every snapshot by relative path, in path order."""
        hashes: dict[str, str] = {}
        for host, written in self._written_by_host.items():
            ordered = sorted(written)
            if ordered != written:
                self._renumber(host, ordered)
            hashes |= {f"snapshots/{host}/{number}.json": item.sha256 for number, item in enumerate(ordered)}
        return dict(sorted(hashes.items()))

    def _renumber(self, host: str, ordered: list[_WrittenSnapshot]) -> None:
        # Rename in two passes, because a file's new name may still belong to another file.
        for item in ordered:
            file = self._file(host, item.number)
            file.rename(file.with_suffix(".moving"))
        for number, item in enumerate(ordered):
            self._file(host, item.number).with_suffix(".moving").rename(self._file(host, number))

    def _file(self, host: str, number: int) -> Path:
        return self._root.joinpath("snapshots", host, f"{number}.json")


def message_lines(messages: Iterable[Message], peers: Sequence[str]) -> Iterator[bytes]:
    """Yield one line for each message, in the order of sending. `peers` are the ids of all peers."""
    for message in messages:
        if message.received_by is not None:
            outcome = "delivered"
        elif message.lost:
            outcome = message.lost
        else:
            outcome = "in_flight"
        line = {
            "sent_at_ns": message.sent_at_ns,
            "from": message.source,
            "to": message.target,
            "type_tag": message.wire.tag,
            "byte_len": len(message.wire.payload),
            "outcome": outcome,
            "at_ns": message.ended_at_ns if message.ended_at_ns <= U64_MAX else None,
            "content": _message_content(message, peers),
        }
        yield canonical_json.compact(line) + b"\n"


def _message_content(message: Message, peers: Sequence[str]) -> Any:
    """Return the text of the codec's `describe`, or else the message as plain data; None if it cannot be decoded."""
    if message.reading is not None:
        return _to_writable(
            {"source": message.reading.source, "target": message.reading.target, "text": message.reading.text}
        )
    content = decoded_content(message, peers)
    try:
        return None if content is UNDECODABLE else _to_writable(content)
    except RecursionError:
        return None


def _to_writable(value: Any) -> Any:
    """Return a value that a bundle can hold: no floats, no large integers, no bytes, and only text as keys."""
    if isinstance(value, str):
        return value if value.isascii() else value.encode(errors="backslashreplace").decode()
    if isinstance(value, Mapping):
        return {_to_writable(str(key)): _to_writable(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_to_writable(item) for item in value]
    if isinstance(value, bytes):
        return value.decode("ascii") if value.isascii() and value.decode().isprintable() else value.hex()
    return value if canonical_json.unwritable(value) is None else shown(value)
