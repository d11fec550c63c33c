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
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from _pytest._code.code import ReprEntryNative, ReprExceptionInfo, ReprFileLocation, ReprTraceback

from simharness.report import artefacts
from simharness.report.report_text import brief_report, full_report
from simharness.report.story.failure_history import History
from simharness.report.story.short_text import COLUMNS, cut
from simharness.search.coverage.fault_coverage import counted
from simharness.search.failure_paths import REPORT, VIEW, folder
from simharness.search.failures import Failure
from simharness.search.findings.finding import Finding
from simharness.search.replay_commands import replay_lines
from simharness.search.session_options import Session
from simharness.simulator.bundle.files import write_file
from simharness.support.errors import OutsideError, RefusedError
from simharness.support.safe_repr import without_controls

if TYPE_CHECKING:
    from pathlib import Path

SMALLER_FILE: Final = "smaller.toml"
"""The file in a failure's folder that holds the best result of an unfinished shrink."""
_MAX_TRIAL_REPORTS: Final = 3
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
    if any(_finding_of(report.failure, session) for report in reports):
        return _format_findings(reports, session, is_full=is_full)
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


def _finding_of(failure: Failure, session: Session) -> Finding | None:
    """Return the finding of a failure, or None if the failure is not from a consistency check."""
    results = [result for result in session.results() if result.name == failure.property_name]
    return results[-1].findings.get(failure.discovery.number) if results else None


def _format_findings(reports: Sequence[Report], session: Session, *, is_full: bool) -> str:
    """Format the findings of a consistency check. The last lines list them all, one line each."""
    texts = []
    not_printed = []
    index = [f"{counted(len(reports), 'finding')}:"]
    for number, report in enumerate(reports, 1):
        finding = _finding_of(report.failure, session)
        if is_full or number <= _MAX_TRIAL_REPORTS:
            other_trials = _describe_other_trials(finding, is_full=is_full) if finding else []
            texts.append("\n".join([report.text(session, is_full=is_full), *other_trials]))
        elif artefacts.is_written(report.failure, session):
            not_printed.append(f"{number:>3}. {folder(report.failure, session)}/{REPORT}")
        else:
            not_printed.append(f"{number:>3}. {report.files}")
        summary = _summarise_finding(finding) if finding else report.failure.signature
        index.append(cut(f"{number:>3}. {summary}", COLUMNS))
    if not_printed:
        texts.append("\n".join(["The other reports, which `pytest -v` also prints:", *not_printed]))
    ending = index if len(reports) > 1 else []
    if not session.options.accept:
        ending.append("To keep a finding without failing the test, run `pytest --sim-accept`.")
    return without_controls("\n\n".join((*texts, "\n".join(ending))).rstrip())


def _summarise_finding(finding: Finding) -> str:
    """Return one line. It names the requests, because several findings may have the same title."""
    requests = cut(finding.first.differences[0].requests, COLUMNS // 2)
    ending = f": {requests} ({counted(finding.trials, 'trial')})"
    return cut(finding.cause.title, COLUMNS - len("100. ") - len(ending)) + ending


def _describe_other_trials(finding: Finding, *, is_full: bool) -> list[str]:
    """Say what the other trials of a finding add to its report, so that a second bug among them stays visible."""
    if finding.trials == 1:
        return []
    lines = [f"same cause: {finding.extent}"]
    others = [difference for difference in finding.differences if difference not in finding.first.differences]
    if is_full:
        return lines + [f"  {difference}" for difference in others]
    first_requests = finding.first.differences[0].requests
    if requests := dict.fromkeys(other.requests for other in others if other.requests != first_requests):
        lines.append(cut(f"  also in: {', '.join(requests)}", 2 * COLUMNS))
    shown_subjects = [difference.subject for difference in finding.first.differences]
    if subjects := dict.fromkeys(other.subject for other in others if other.subject not in shown_subjects):
        lines.append(cut(f"  also wrong: {', '.join(subjects)}", 2 * COLUMNS))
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

    def save(self, failure: Failure, *, may_run: bool = True) -> Report:
        """Write a failure's folder. Without `may_run`, omit the history, the page and the bundle."""
        failure_id = _FailureId.of(failure)
        directory = artefacts.path_of(failure, self._session)
        is_new_folder = not os.path.exists(directory)  # noqa: PTH110  # `Path.exists` can raise
        try:
            report = self._write(failure, may_run=may_run)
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

    def _write(self, failure: Failure, *, may_run: bool) -> Report:
        """Write a failure's folder, reusing its page if possible."""
        session = self._session
        earlier = self._latest.get(_FailureId.of(failure))
        directory = artefacts.path_of(failure, session)
        display_path = folder(failure, session)
        if artefacts.is_written(failure, session):
            # Redrawing the page of a known failure would take most of a short session. A service test
            # must redraw it anyway, because its report is built from that run's history.
            is_service_test = failure.scenario.test is not None
            if failure.discovery.known_from and not is_service_test and directory.joinpath(VIEW).exists():
                return Report(failure, _KEPT.format(display_path), is_complete=True, has_page=True, is_fresh=False)
            if earlier and earlier.is_complete and self._has_same_page(earlier.failure, failure):
                artefacts.rewrite_report(failure, session, earlier.history)
                directory.joinpath(SMALLER_FILE).unlink(missing_ok=True)
                return earlier._replace(failure=failure)
        history = artefacts.write_failure(failure, session, with_bundle=may_run)
        has_page = directory.joinpath(VIEW).exists()
        return Report(failure, f"written: {display_path}/", history, is_complete=may_run, has_page=has_page)

    def _has_same_page(self, old: Failure, new: Failure) -> bool:
        """Return whether the page can be reused. It shows the replay command, so the commands must match."""
        return replay_lines(old, self._session)[0] == replay_lines(new, self._session)[0]
