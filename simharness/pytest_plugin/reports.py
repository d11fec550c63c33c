"""Saves the failures of the running test, and formats them for pytest's output.

Each failure has a folder with its scenario file and a full text report. A complete folder also has
a bundle (the recorded run) and usually an HTML page, each of which costs another run of the scenario. A
failure is saved several times as it is confirmed and shrunk, so that Ctrl-C always leaves a usable
report. `Reports` tracks what each folder holds, so that no text refers to a missing file.
"""

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from _pytest._code.code import ReprEntryNative, ReprExceptionInfo, ReprFileLocation, ReprTraceback

from simharness.report import artefacts
from simharness.report.replay_commands import replay_lines
from simharness.report.report_text import brief_report, full_report
from simharness.report.story.failure_history import History
from simharness.report.story.short_text import COLUMNS, cut
from simharness.search.failure_paths import REPORT, VIEW, folder
from simharness.search.failures import Failure
from simharness.search.result import SavedReport
from simharness.search.session_options import Session
from simharness.simulator.bundle.files import write_file
from simharness.support.errors import OutsideError, RefusedError
from simharness.support.safe_repr import counted, without_controls

if TYPE_CHECKING:
    from pathlib import Path

SMALLER_FILE: Final = "smaller.toml"
"""The file in a failure's folder that holds the best result of an unfinished shrink."""
_KEPT: Final = "kept: {0}/. Its page shows the earlier run; `simharness view {0}/scenario.toml` shows this one"


class Report(NamedTuple):
    """A failure, and what its folder holds."""

    failure: Failure
    files: str
    """A line that says where the files are, or why they were not written."""
    history: History | None = None
    """The events that led to the failure. They come from a replay of the scenario."""
    is_complete: bool = False
    """Whether the folder has the results of replaying the scenario, such as the bundle."""
    has_page: bool = False
    """Whether the folder has the HTML page."""
    is_fresh: bool = True
    """Whether this session has written the folder. If it was kept or could not be written, the user must see `files`."""

    def text(self, session: Session, *, is_full: bool = False) -> str:
        """Return the text for the terminal. It is abridged only if the full report is on disk."""
        if is_full or not artefacts.is_written(self.failure, session):
            return full_report(self.failure, session, self.history, has_page=self.has_page)
        return brief_report(self.failure, session, self.history, has_page=self.has_page)


def format_reports(reports: Sequence[Report], session: Session, *, is_full: bool) -> str:
    """Return the failure text of a test: its reports, followed by an index if there are several.

    Failures are grouped by signature, which says what failed but not which faults triggered it.
    Unless `is_full` is set, only the first report of each group is included.
    """
    saved = [_as_saved(report, session, is_full=is_full) for report in reports]
    own_text = session.stats(reports[0].failure.property_name).format_failures(saved, session.options, is_full=is_full)
    if own_text is not None:
        return own_text
    if len(reports) == 1:
        return reports[0].text(session, is_full=is_full)

    groups = _group_by_signature(reports)
    texts = []
    index = [counted(len(groups), "distinct failure")]
    for number, group in enumerate(groups, 1):
        shown = group if is_full else group[:1]
        heading = f"failure {number} of {len(groups)}"
        texts += [f"{heading}: {report.text(session, is_full=is_full)}" for report in shown]
        index.append(f"  {number}. {group[0].failure.signature}")
        index += _describe_triggers([report.failure for report in group], session)
    return "\n\n".join((*texts, without_controls("\n".join(index))))


def _as_saved(report: Report, session: Session, *, is_full: bool) -> SavedReport:
    is_written = artefacts.is_written(report.failure, session)
    location = f"{folder(report.failure, session)}/{REPORT}" if is_written else report.files
    return SavedReport(report.failure, partial(report.text, session, is_full=is_full), location)


def _group_by_signature(reports: Sequence[Report]) -> list[list[Report]]:
    groups: list[list[Report]] = []
    for report in reports:
        if not any(report.failure.has_signature_of(group[0].failure) for group in groups):
            groups.append([other for other in reports if other.failure.has_signature_of(report.failure)])
    return groups


def _describe_triggers(failures: Sequence[Failure], session: Session) -> list[str]:
    """Return the index lines of one group: where each failure has its faults, and its folder."""
    # One `assert` can fail with different messages, and they may have different causes.
    messages_differ = any(failure.headline != failures[0].headline for failure in failures)
    lines = []
    for failure in failures:
        faults = ", and ".join(f"fault at {site}" for site in failure.sites)
        lines.append(f"     {faults or 'no fault at a site'}")
        if messages_differ:
            lines.append(cut(f"       {failure.headline}", COLUMNS))
        lines.append(f"       {folder(failure, session)}/")
    return lines


def as_longrepr(text: str, location: tuple[str, int | None, str]) -> ReprExceptionInfo:
    """Wrap a report so that pytest's short summary shows only its first line.

    In CI, the summary would repeat a plain string in full. We use pytest's private classes because
    pytest-xdist cannot transfer any others.
    """
    path, zero_based_line, _ = location
    headline, _, _ = text.partition("\n")
    return ReprExceptionInfo(
        reprtraceback=ReprTraceback([ReprEntryNative([f"{text}\n"])], extraline=None, style="native"),
        reprcrash=ReprFileLocation(path, (zero_based_line or 0) + 1, headline),
    )


class _FailureId(NamedTuple):
    """Identifies a failure of the running test across its versions, such as the original and the shrunk one."""

    property_name: str
    number: int

    @classmethod
    def of(cls, failure: Failure) -> Self:
        return cls(failure.property_name, failure.discovery.number)


class Reports:
    """Writes the failure folders of one test, and keeps the latest `Report` of each failure.

    Each version of a failure has its own folder, which is named after its scenario. A folder that
    the running search has created is a *draft*: the next version of the failure removes it. No
    other folder is ever removed, because an earlier report may have printed its path.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._latest: dict[_FailureId, Report] = {}
        self._drafts: dict[_FailureId, Path] = {}

    def save_final(self, failure: Failure) -> Report:
        """Write the folder of a failure that will not change again. Except in a fix loop, further runs may examine it."""
        examined = artefacts.with_saved_pass(failure, self._session)
        if self._session.options.draws_pages and (examined.is_hang or examined.nearest_passes):
            return self.save(examined, examines=True)
        return self.save(failure)

    def save(self, failure: Failure, *, may_run: bool = True, examines: bool = False) -> Report:
        """Write a failure's folder. Without `may_run`, omit the history, the page and the bundle."""
        failure_id = _FailureId.of(failure)
        directory = artefacts.path_of(failure, self._session)
        is_new_folder = not os.path.exists(directory)  # noqa: PTH110  # `Path.exists` can raise
        try:
            report = self._write(failure, may_run=may_run, examines=examines)
        except OutsideError:  # only the extra run was disturbed, so the failure is still valid
            return self.save(failure, may_run=False)
        except RefusedError as error:
            report = Report(failure, artefacts.not_written(error), is_fresh=False)
        self._latest[failure_id] = report
        if self._drafts.get(failure_id) != directory and report.is_fresh:
            self._remove_draft(failure_id)
            if is_new_folder:
                self._drafts[failure_id] = directory
        return report

    def keep_drafts(self) -> None:
        """Make the folders final. Call this when a search ends, because the next search reuses the numbers."""
        self._drafts.clear()

    def best_so_far(self, failure: Failure) -> Report:
        """Return the latest report of a failure without running anything, as is needed after Ctrl-C."""
        return self._latest.get(_FailureId.of(failure)) or self.save(failure, may_run=False)

    def remove(self, failure: Failure) -> None:
        """Forget a failure, and remove its folder if that is a draft."""
        failure_id = _FailureId.of(failure)
        self._latest.pop(failure_id, None)
        self._remove_draft(failure_id)

    def _remove_draft(self, failure_id: _FailureId) -> None:
        if failure_id in self._drafts:
            shutil.rmtree(self._drafts.pop(failure_id), ignore_errors=True)

    def save_smaller(self, failure: Failure) -> None:
        """Save an intermediate shrink result beside the original scenario. A folder for each would be too slow."""
        original = self.best_so_far(failure).failure
        directory = artefacts.path_of(original, self._session)
        with suppress(RefusedError):  # the report says if nothing can be written
            write_file(directory.joinpath(SMALLER_FILE), failure.toml().encode())

    def _write(self, failure: Failure, *, may_run: bool, examines: bool) -> Report:
        """Write a failure's folder, reusing its page if possible."""
        session = self._session
        earlier = self._latest.get(_FailureId.of(failure))
        directory = artefacts.path_of(failure, session)
        display_path = folder(failure, session)
        if artefacts.is_written(failure, session) and not examines:
            # Redrawing the page of a known failure would take most of a short session. A service test
            # must redraw it anyway, because its report is built from that run's history.
            is_service_test = failure.scenario.test is not None
            if failure.discovery.known_from and not is_service_test and directory.joinpath(VIEW).exists():
                return Report(failure, _KEPT.format(display_path), is_complete=True, has_page=True, is_fresh=False)
            if earlier and earlier.is_complete and self._has_same_page(earlier.failure, failure):
                artefacts.rewrite_report(failure, session, earlier.history)
                directory.joinpath(SMALLER_FILE).unlink(missing_ok=True)
                return earlier._replace(failure=failure)
        history = artefacts.write_failure(failure, session, with_bundle=may_run, examines=examines)
        has_page = directory.joinpath(VIEW).exists()
        return Report(failure, f"written: {display_path}/", history, is_complete=may_run, has_page=has_page)

    def _has_same_page(self, old: Failure, new: Failure) -> bool:
        """Return whether the page can be reused. It shows the replay command, so the commands must match."""
        return replay_lines(old, self._session)[0] == replay_lines(new, self._session)[0]
