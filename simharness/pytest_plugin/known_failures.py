"""Known failures: replay the file; if it passes, repeat the seed (ruling V22).

The file runs first because it is small. A file that passes proves little, since a change of timing is enough for that.

Nothing can tell whether an edited test could still draw an old file. To skip a file that fails could hide a bug. So it fails its
test, and the report says that it is a saved file, and how to forget it.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from simharness.bundle.files import write_file
from simharness.model.errors import InputError, RefusedError
from simharness.processes.host.env_files import env_file_notes
from simharness.properties.distinct_failures import DistinctFailures, goes_on_after, is_expected
from simharness.properties.failures import Failure, failure_error, file_name
from simharness.properties.judge_run import add_to_stats, judge_first_run, run_example, without_debugger
from simharness.properties.search import Searchable, run_examples
from simharness.properties.session_options import PROFILES, ROOT, Options, Session
from simharness.properties.settings import choose_settings
from simharness.scenario.loader import loads

_SWITCHED_OFF: Final = "`@seed`, `@reproduce_failure`, `database` or `phases` switches the record off"
_FORGOTTEN: Final = "that search passed, so the known failure is forgotten"
_REPEATED_AND_FORGOTTEN: Final = "this search includes the one that failed earlier, so the known failure is forgotten"
_STAYS: Final = (
    "the known failure {} stays: its file does not fail, but {} has left out the search that found it. "
    "To repeat that search, leave the option out, or replace it with {}"
)


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    seed: int | str | None
    profile: str
    scenario: str
    """Empty if no scenario file shows the failure, as for two runs that differ."""
    test_id: str = ""
    examples: int | None = None
    """The size of the search, if an option has set it."""
    all_faults: bool = False

    def __post_init__(self) -> None:
        if self.profile not in PROFILES:
            raise ValueError(f"the profile {self.profile!r} is unknown")

    def search_options(self, options: Options) -> Options:
        """Return the options of a session with the seed and the size of the search that failed."""
        size = {"examples": self.examples, "seconds": None, "all_faults": self.all_faults}
        return replace(options, seed=self.seed, profile=PROFILES[self.profile], **size)


def failed_tests(options: Options, root: Path) -> set[str]:
    """Return the ids of the tests that have a known failure. `root` is the root directory of pytest."""
    failed: set[str] = set()
    for path in sorted(_folder(options, root).glob("*.json")):
        with suppress(InputError):  # its test reports it
            failed.update(record.test_id for record in _read(path, options))
    return failed


def _folder(options: Options, root: Path) -> Path:
    return root.joinpath(ROOT, "known") if options.artefacts == ROOT else Path(Session(options).root, "known")


def _read(path: Path, options: Options) -> list[_Record]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[_Record])
    except (FileNotFoundError, NotADirectoryError):
        return []
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        rule = f"cannot be read: {reason}. Restore the file, or remove it to forget the failure"
        raise InputError(file=os.path.relpath(path, options.directory), field="(known failure)", rule=rule) from None


class KnownFailures:
    """The failures of the running test's property, in `known/` of the output directory.

    Args:
        test: The property or the service test.
        key: Identifies the record, together with the name of the property.
        session: The running test.
        root: The root directory of pytest. Unlike the working directory, it is the same in each session of a project.

    Raises:
        InputError: If the file of the records is damaged.
    """

    def __init__(self, test: Searchable, key: str, session: Session, root: Path) -> None:
        self._test, self._session, self._distinct = test, session, DistinctFailures(session, test.name)
        self._remembers = choose_settings(test.settings, session.options).remembers
        name, options = test.name, session.options
        # A file holds the planted bugs and options of its session, so it says nothing about a session with others.
        identity = " ".join((f"{key}::{name}", *options.overrides.words("--sim-option")))
        self._path = _folder(options, root).joinpath(f"{file_name(identity, name)}.json")
        self._shown_path = os.path.relpath(self._path, options.directory)
        session.known_file = self._shown_path if self._remembers else ""
        self._records = _read(self._path, options) if self._remembers else []
        self._stats = session.stats(name)
        self._repeated: list[Options] = []
        """The searches of the records whose file did not fail."""
        self._left_out: dict[_Record, str] = {}
        """The records whose search `--sim-examples` or `--sim-seconds` leaves no room for, each with its note."""
        self._examples_before = 0
        self._new: dict[int | None, _Record] = {}
        """The records of this session, by the number of their failure."""
        if not self._remembers and os.path.exists(self._path):  # noqa: PTH110  # `Path.exists` can raise
            self._stats.notes.append(f"the known failure {self._shown_path} did not run: {_SWITCHED_OFF}")

    def run(self, announce: Callable[[str], None]) -> None:
        """Run each record: its scenario file and, unless that fails, its search. A limit on the command line allows no such search.

        Args:
            announce: Shows a line before an additional search.

        Raises:
            PropertyFailedError: If one fails, and that ends the test. The session then has the options of its search.
        """
        __tracebackhide__ = True
        session, own = self._session, self._session.options
        passed: list[_Record] = []
        for record in self._records:
            session.options = record.search_options(own)  # the report says how to find the failure again
            passed += [] if self._still_fails(record) else [record]
        if own.examples or own.seconds:
            session.options = self._within_limit(passed, own)
            return
        self._repeated = list(dict.fromkeys(record.search_options(own) for record in passed))
        # If any seed will do, the session takes that of a failure, and saves one search.
        if own.seed == own.random_seed and session.expects is None:
            own = next((other for other in self._repeated if replace(other, seed=own.seed) == own), own)
        for options in self._repeated:
            line = f"repeats the search that failed earlier: {' '.join(options.words())}"
            self._stats.notes.append(line)
            if options != own:
                announce(f"{self._test.name}: {line}\n  To skip it, remove {self._shown_path}")
                session.options = options
                run_examples(self._test)
                for failure in list(self._distinct.by_number.values()):  # their reports name the search that found them
                    self._distinct.store(replace(failure, options=failure.options or options))
        session.options = own

    def _within_limit(self, passed: list[_Record], own: Options) -> Options:
        """Return the options of the only search of a session with a limit, and note the searches that are left out."""
        limit = "--sim-seconds" if own.seconds else "--sim-examples"
        for record in passed:
            words = " ".join(record.search_options(own).words())
            self._left_out[record] = _STAYS.format(self._shown_path, limit, words)
        self._stats.notes += dict.fromkeys(self._left_out.values())
        self._examples_before = self._stats.examples
        # If any seed will do, take that of a search that may fit. With one that cannot, each session would run the same examples.
        fitting = [record for record in passed if not own.examples or own.examples >= self._size(record)]
        if fitting and own.seed == own.random_seed and self._session.expects is None:
            return replace(own, seed=fitting[0].seed)
        return own

    def _size(self, record: _Record) -> int:
        """Return the number of examples of a record's search."""
        return choose_settings(
            self._test.settings, record.search_options(self._session.options)
        ).hypothesis.max_examples

    def _still_fails(self, record: _Record) -> bool:
        """Run the scenario file of a record. Raise a failure that ends the test."""
        __tracebackhide__ = True
        session = self._session
        if not record.scenario:
            return False
        try:
            saved = loads(record.scenario, session.kinds)
            self._stats.notes += env_file_notes(saved)
            scenario = self._test.update_saved(saved)
            example = run_example(scenario, session.kinds, self._test.limits)
        except RefusedError:  # it names code or a setting that is gone, so the seed decides
            return False
        example = without_debugger(example, session.kinds, example.run.scenario)
        # A second run would add nothing: if the file fails, it has failed in two processes.
        result = judge_first_run(example, session.kinds, test_id=session.test_id)
        if result.failure is None:
            return False
        failure = replace(
            result.failure,
            known_from=self._shown_path,
            machine=self._test.class_name,
            runtime=self._test.runtime,
            number=self._distinct.next_number,
            options=session.options,
        )
        self._stats.examples += 1
        add_to_stats(self._stats, example.run.scenario.seed, replace(result, failure=failure))
        if self._distinct.repeated_by(failure) is None:
            self._distinct.store(failure)
        if not goes_on_after(failure, session):
            raise failure_error(failure, session)
        return True

    def remember(self, failure: Failure | None) -> None:
        """Store a failure of this session, in place of its earlier form; None for one that has no scenario.

        The earlier ones stay, even if they have passed: code that is broken in a new way may not reach them.
        """
        session = self._session
        options = (failure and failure.options) or session.options
        if not self._remembers or (failure is not None and failure.known_from):
            return
        known = [other for other in self._distinct.by_number.values() if other.known_from]
        if failure and is_expected(failure, session) and any(is_expected(other, session) for other in known):
            return  # else each session would add another record of the expected failure
        self._new[None if failure is None else failure.number] = _Record(
            seed=options.seed,
            profile=options.profile.name,
            examples=(failure.examples or None) if options.seconds and failure else options.examples,
            scenario=failure.toml() if failure is not None and failure.shown_by_file else "",
            test_id=session.test_id,
            all_faults=options.all_faults,
        )
        self._write()

    def withdraw(self, failure: Failure) -> None:
        """Remove the record of a failure of this session that repeats another."""
        if self._new.pop(failure.number, None) is not None:
            self._write()

    def _write(self) -> None:
        with suppress(OSError, RefusedError):  # the report of a failure says if nothing can be written
            write_file(self._path, msgspec.json.encode(list(dict.fromkeys((*self._records, *self._new.values())))))

    def forget(self) -> None:
        """Remove the records whose file and search have passed, after the session's own search has passed too."""
        options, stats = self._session.options, self._stats
        is_exact = options.examples and not options.all_faults  # the end of the list may come before that number
        examples = (options.examples if is_exact else 0) or stats.examples - self._examples_before
        # The session's own search has repeated that of a record if it has the same seed, and at least as many examples.
        kept = [record for record in self._left_out if record.seed != options.seed or examples < self._size(record)]
        outdated = [note for record, note in self._left_out.items() if record not in kept]
        stats.notes = [note for note in stats.notes if note not in outdated]
        if len(kept) == len(self._records):
            return
        stats.notes.append(_FORGOTTEN if self._repeated else _REPEATED_AND_FORGOTTEN)
        with suppress(OSError, RefusedError):
            if kept:
                write_file(self._path, msgspec.json.encode(kept))
            else:
                self._path.unlink()
