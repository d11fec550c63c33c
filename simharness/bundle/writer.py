"""The bundle writer: accepts records in any order, and writes a complete bundle or nothing (§3.2, §9, ruling B9)."""

import hashlib
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from simharness.bundle.event_encoding import encode_line
from simharness.bundle.external_sort import DEFAULT_LIMIT, LineFile
from simharness.bundle.files import replace_directory, structured_io, temporary_directory
from simharness.bundle.manifest import (
    EVENTS,
    MANIFEST,
    MESSAGES,
    SCENARIO,
    SNAPSHOTS,
    RunFacts,
    check_bundle_output,
    manifest,
    sha256_hex,
)
from simharness.bundle.reader import Bundle
from simharness.bundle.snapshots import SnapshotFiles
from simharness.model.canonical_json import pretty
from simharness.model.execution import Termination
from simharness.model.records import Record, SnapshotRecord


class BundleWriter:
    """A `RecordSink` that writes the bundle `final`.

    Everything is written to a hidden temporary directory beside `final`, and `finish` renames it. `final` may be missing, an empty
    directory, or an older bundle, which stays until it is replaced. The writer is a context manager. If its block ends without
    `finish`, the bundle is removed or, with `keep_partial`, finished as aborted.

    Args:
        final: The path of the bundle.
        scenario_toml: The resolved scenario (ruling B5).
        facts: Facts about the run for the manifest.
        keep_partial: Keep the written records if the run is aborted.
        memory_limit: The most event lines that are buffered in memory.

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
        self._final, self._facts, self._keep_partial = final, facts, keep_partial
        self._scenario = scenario_toml.encode()
        check_bundle_output(final)
        with structured_io(final), ExitStack() as cleanup:
            temporary = cleanup.enter_context(temporary_directory(final))
            self._partial = temporary / "new"
            self._partial.joinpath(SNAPSHOTS).mkdir(parents=True)
            self._partial.joinpath(SCENARIO).write_bytes(self._scenario)
            self._events = LineFile(self._partial.joinpath(EVENTS), temporary, memory_limit)
            self._cleanup = cleanup.pop_all()
        self.messages: Callable[[], Iterable[bytes] | None] = lambda: None
        """Returns the lines of `messages.ndjson` when the run has ended, or None for a bundle without that file."""
        self._snapshots = SnapshotFiles(self._partial)
        self._envelope: dict[str, Any] = {}
        self._open = True

    def write_record(self, record: Record) -> None:
        """Add one record, in any order.

        Raises:
            EngineAbort: `unwritable-event` or `unwritable-snapshot`, if a host's JSON cannot be written to a bundle (ruling B10).
            InputError: If the operating system refuses a write.
        """
        try:
            if type(record) is SnapshotRecord:
                self._snapshots.add(record)
            else:
                line = encode_line(record, self._envelope)  # type: ignore[arg-type]  # no snapshot
                self._events.add(record.virtual_time_ns, record.sequence, line)
        except OSError:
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
            judge: Called with the complete but still hidden bundle; writes the verdicts.

        Raises:
            InputError: If the operating system refuses a write, or something else was written at `final` in the meantime.
        """
        assert self._open, "a bundle is finished once"
        with structured_io(self._final):
            facts = manifest(
                self._facts,
                scenario_sha256=sha256_hex(self._scenario),
                termination=termination,
                finalize_received=finalize_received,
                events_sha256=self._events.finish(),
                messages_sha256=self._write_messages(),
                snapshot_sha256=self._snapshots.finish(),
            )
            self._partial.joinpath(MANIFEST).write_bytes(pretty(facts))
            if judge is not None:
                judge(Bundle(self._partial))
            replace_directory(self._partial, self._final, check_bundle_output)
        self._open = False
        self._cleanup.close()
        return self._final

    def _write_messages(self) -> str | None:
        """Write the messages of the run, if there are any to write. Return the hash of the file."""
        lines = self.messages()
        if lines is None:
            return None
        digest = hashlib.sha256()
        with self._partial.joinpath(MESSAGES).open("wb") as file:
            for line in lines:
                digest.update(line)
                file.write(line)
        return digest.hexdigest()

    def abandon(self) -> None:
        """Remove everything that was written."""
        self._open = False
        self._events.close()
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if not self._open:
            return
        try:
            if self._keep_partial and error is not None:
                detail = f"{type(error).__name__}: {error}"
                end = Termination(reason="aborted", at_ns=self._events.latest_ns, detail=detail)
                self.finish(end, finalize_received=False)
        finally:
            if self._open:
                self.abandon()
