"""Writes the output files of a finished or interrupted test, and describes them in pytest's report.

A test runs one or more searches, each of which tries many generated examples and leaves a
`SearchResult` in the session. `session_hooks.py` then uses `ResultWriter` to produce:

- a folder for each failure, with its scenario and its full report;
- a file with the verdicts of all examples;
- a `ResultRecord` for the session's summary, and an HTML page of the faults that were tried.

A file that cannot be written (`RefusedError`) only adds a note. It never changes the test's outcome.
"""

import pytest

from simharness.pytest_plugin.reports import SMALLER_FILE, Report, Reports, as_longrepr, format_reports
from simharness.report import artefacts
from simharness.report.record_builder import record_of
from simharness.search import session_options
from simharness.search.distinct_failures import is_expected
from simharness.search.failure_paths import folder
from simharness.search.failures import Failure, PropertyFailedError
from simharness.search.result import SearchResult
from simharness.search.result_record import ResultRecord
from simharness.search.session_options import Session
from simharness.support.errors import RefusedError
from simharness.support.interrupts import is_interrupt


class ResultWriter:
    """Writes the results of the running test. Use it before `Session.close_test`, which discards them.

    Args:
        session: Holds the results of the test's searches.
        reports: Writes the folder of each failure. Saving a failure may rerun its scenario.
        item: The running test.
        is_property: Whether the test was collected from a `SimulationMachine` subclass.
        shared_names: The names that several properties have. Their verdict files need a suffix.
        is_verbose: Whether to show failure reports in full.
    """

    def __init__(
        self,
        session: Session,
        reports: Reports,
        item: pytest.Item | None,
        *,
        is_property: bool,
        shared_names: frozenset[str],
        is_verbose: bool,
    ) -> None:
        self._session = session
        self._reports = reports
        self._item = item
        self._is_property = is_property
        self._shared_names = shared_names
        self._is_verbose = is_verbose

    def write_files(self, report: pytest.TestReport, error: BaseException | None) -> None:
        """Write the failures and verdicts of the running test, and describe them in `report`."""
        to_show: list[Report] = []
        latest_by_name = {result.name: result for result in self._session.results()}
        for result in latest_by_name.values():
            to_show += self._save_failures(result, report, error)
            try:
                self._write_verdict_rows(result.name)
            except RefusedError as refusal:
                if not result.failures:  # a failure already reports an unwritable directory
                    report.sections.append(("simharness", artefacts.not_written(refusal)))
        if not to_show:
            return

        text = format_reports(to_show, self._session, is_full=self._is_verbose)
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
        shows_all = self._session.options.keep_going or result.reports_all_failures
        to_show = []
        for failure in failures:
            saved = self._reports.save_final(failure)
            is_shown = failure is raised or (shows_all and not is_expected(failure, self._session))
            if is_shown:
                to_show.append(saved)
            if not (is_shown and saved.is_fresh):
                report.sections.append(("simharness", saved.files))
        return to_show

    def _write_verdict_rows(self, name: str) -> None:
        """Write one file with the verdicts of all the running test's searches called `name`."""
        session = self._session
        rows = [row for result in session.results() if result.name == name for row in result.rows]
        is_unique = self._is_property and name not in self._shared_names
        file_name = name if is_unique else f"{name}-{session_options.short_hash(session.test_id)}"
        artefacts.write_rows(file_name, rows, session)

    def make_records(self) -> list[ResultRecord]:
        """Return a record per search of the running test, and write their fault coverage pages."""
        records = []
        parameters = getattr(self._item, "callspec", None)
        for result in self._session.results():
            record = record_of(result, self._session)
            if parameters is not None:
                record.name += f"[{parameters.id}]"
            try:
                record.page = artefacts.write_search_page(record, result, self._session)
            except RefusedError as error:
                record.warnings.append(artefacts.not_written(error))
            records.append(record)
        return records

    def interrupted_text(self, failure: Failure) -> str:
        """Return the latest report of a failure, with the command to resume its shrink if that was cut short."""
        report = self._reports.best_so_far(failure)
        lines = [report.text(self._session, is_full=self._is_verbose), report.files]
        if artefacts.path_of(report.failure, self._session).joinpath(SMALLER_FILE).exists():
            lines.append(f"continue: simharness shrink {folder(report.failure, self._session)}/{SMALLER_FILE}")
        return "\n".join(lines)
