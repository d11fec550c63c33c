"""Writes the output files of a finished or interrupted test, and describes them in pytest's report.

A test runs one or more searches, each of which tries many generated examples and leaves a
`SearchResult` in the session. `session_hooks.py` then uses `ResultWriter` to produce:

- a folder for each failure, with its scenario and its full report;
- a file with the verdicts of all examples;
- a `ResultRecord` for the session's summary, and an HTML page of the faults that were tried.

A file that cannot be written (`RefusedError`) only adds a note. It never changes the test's outcome.
`JsonReport` writes the records of the whole session.
"""

import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

from simharness.pytest_plugin import session_state
from simharness.pytest_plugin.reports import SMALLER_FILE, Report, Reports, as_longrepr, format_reports
from simharness.report import artefacts
from simharness.report.failure_text import PropertyFailedError
from simharness.report.record_builder import record_of, write_records
from simharness.search import session_options
from simharness.search.distinct_failures import is_expected
from simharness.search.failure_paths import folder
from simharness.search.failures import Failure
from simharness.search.result import ResultRecord, SearchResult
from simharness.search.session_options import Session
from simharness.support.errors import RefusedError
from simharness.support.interrupts import is_interrupt


@dataclass(frozen=True, kw_only=True)
class ResultWriter:
    """Writes the results of the running test, `item`. Use it before `Session.close_test`, which discards them."""

    session: Session
    reports: Reports
    """Writes the folder of each failure. Saving a failure may rerun its scenario."""
    item: pytest.Item | None
    is_property: bool
    """Whether the test was collected from a `SimulationMachine` subclass."""
    shared_names: frozenset[str]
    """The names that several properties have. Their verdict files need a suffix."""
    is_verbose: bool
    """Whether to show failure reports in full."""

    def write_files(self, report: pytest.TestReport, error: BaseException | None) -> None:
        """Write the failures and verdicts of the running test, and describe them in `report`."""
        to_show: list[Report] = []
        latest_by_name = {result.name: result for result in self.session.results()}
        for result in latest_by_name.values():
            to_show += self._save_failures(result, report, error)
            try:
                self._write_verdict_rows(result.name)
            except RefusedError as refusal:
                if not result.failures:  # a failure already reports an unwritable directory
                    report.sections.append(("simharness", artefacts.not_written(refusal)))
        if not to_show:
            return

        text = format_reports(to_show, self.session, is_full=self.is_verbose)
        if isinstance(error, PropertyFailedError):
            report.longrepr = as_longrepr(text, report.location)
        else:  # a different error ended the search, so keep its traceback
            report.sections.append(("simharness", text))

    def _save_failures(
        self, result: SearchResult, report: pytest.TestReport, error: BaseException | None
    ) -> list[Report]:
        """Save the failures of one search, and return those that belong in the test's failure text.

        The failure that the test raised always belongs there. So does every other unexpected failure
        if the search can find several: under `--sim-keep-going`, or with a list of cases to try.
        The remaining failures are mentioned in extra sections of `report`.
        """
        failures = result.ranked_failures()
        if error is not None and is_interrupt(error):
            # The test timed out, so we must not rerun scenarios to complete their reports.
            for failure in failures:
                text = self.interrupted_text(failure)
                report.sections.append(("simharness", text))
            return []

        raised = error.failure if isinstance(error, PropertyFailedError) else None
        shows_all = self.session.options.keep_going or result.reports_all_failures
        to_show = []
        for failure in failures:
            saved = self.reports.save_final(failure)
            is_shown = failure is raised or (shows_all and not is_expected(failure, self.session))
            if is_shown:
                to_show.append(saved)
            if not (is_shown and saved.is_fresh):
                report.sections.append(("simharness", saved.files))
        return to_show

    def _write_verdict_rows(self, name: str) -> None:
        """Write one file with the verdicts of all the running test's searches called `name`."""
        session = self.session
        rows = [row for result in session.results() if result.name == name for row in result.rows]
        is_unique = self.is_property and name not in self.shared_names
        file_name = name if is_unique else f"{name}-{session_options.short_hash(session.test_id)}"
        artefacts.write_rows(file_name, rows, session)

    def make_records(self) -> list[ResultRecord]:
        """Return a record per search of the running test, and write their fault coverage pages."""
        records = []
        parameters = getattr(self.item, "callspec", None)
        for result in self.session.results():
            record = record_of(result, self.session)
            if parameters is not None:
                record.name += f"[{parameters.id}]"
            try:
                record.page = artefacts.write_search_page(record, result, self.session)
            except RefusedError as error:
                record.warnings.append(artefacts.not_written(error))
            records.append(record)
        return records

    def interrupted_text(self, failure: Failure) -> str:
        """Return the latest report of a failure, with the command to resume its shrink if that was cut short."""
        report = self.reports.best_so_far(failure)
        lines = [report.text(self.session, is_full=self.is_verbose), report.files]
        if artefacts.path_of(report.failure, self.session).joinpath(SMALLER_FILE).exists():
            lines.append(f"continue: simharness shrink {folder(report.failure, self.session)}/{SMALLER_FILE}")
        return "\n".join(lines)


class JsonReport:
    """Writes the file of `--sim-json`: at the start, with no searches and a null exit status, and again at the end.

    Under pytest-xdist only the controller writes it, from the test reports. After Ctrl-C it reads no more reports, so
    each worker leaves its last records in a "part" file next to the output file, which the controller merges and deletes.

    Raises:
        UsageError: If the file cannot be written.
    """

    def __init__(self, config: pytest.Config, path: str) -> None:
        self._path = Path(config.invocation_params.dir, path)
        self._worker_id: str = getattr(config, "workerinput", {}).get("workerid", "")
        """The id of this xdist worker. Empty in the controller, and without xdist."""
        self._part_prefix = f".simharness-{session_state.seed(config)}-"
        """The seed is common to all workers, and keeps other sessions' part files apart."""
        self._reports: list[pytest.TestReport] = []
        if not self._worker_id:
            self._write([], exit_status=None)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the reports, which hold the records."""
        self._reports.append(report)

    def leave_for_controller(self, records: Sequence[ResultRecord]) -> None:
        """Write the records of an interrupted worker to its part file."""
        with suppress(RefusedError):  # the controller reports a folder that cannot be written
            write_records(self._path.with_name(f"{self._part_prefix}{self._worker_id}.json"), records, None)

    @pytest.hookimpl(trylast=True)  # after the workers have ended
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Write the file. If that fails, so does the session."""
        if self._worker_id:
            return
        records = msgspec.convert(session_state.records_in(self._reports), list[ResultRecord])
        for part in sorted(self._path.parent.glob(f"{self._part_prefix}*")):
            records += msgspec.convert(json.loads(part.read_bytes())["searches"], list[ResultRecord])
            part.unlink()
        try:
            self._write(records, int(session.exitstatus))
        except pytest.UsageError as error:
            if session.exitstatus == pytest.ExitCode.OK:
                session.exitstatus = pytest.ExitCode.USAGE_ERROR
            sys.stderr.write(f"\nERROR: {error}\n")

    def _write(self, records: Sequence[ResultRecord], exit_status: int | None) -> None:
        try:
            write_records(self._path, records, exit_status)
        except RefusedError as error:
            raise pytest.UsageError(f"--sim-json: {self._path}: {error.problems[0].rule}") from None
