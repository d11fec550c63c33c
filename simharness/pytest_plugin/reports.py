"""The best report so far of each failure of the running test. It always matches the folder of that failure (ruling V27)."""

import json
import shutil
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from _pytest._code.code import ReprEntryNative, ReprExceptionInfo, ReprFileLocation, ReprTraceback

from simharness.report import artefacts
from simharness.report.report_text import brief_report, full_history
from simharness.report.story.failure_history import History
from simharness.report.story.short_text import COLUMNS, cut
from simharness.search.failure_paths import VIEW, folder, folder_name
from simharness.search.failure_text import describe
from simharness.search.failures import Failure
from simharness.search.replay_commands import replay_lines
from simharness.search.session_options import Session
from simharness.simulator.bundle.files import write_file
from simharness.simulator.scenario.scenario import trial_of
from simharness.support.errors import OutsideError, RefusedError
from simharness.support.safe_repr import without_controls

SMALLER: Final = "smaller.toml"
"""The smallest scenario of a shrink that has not ended. It is in the folder of the failure that the shrink began with."""
_MAX_TRIAL_REPORTS: Final = 3
_KEPT: Final = "kept: {0}/. Its page shows the earlier run; `simharness view {0}/scenario.toml` shows this one"


class Report(NamedTuple):
    """A failure, and what its folder holds."""

    failure: Failure
    files: str
    """A line that says where the files are, or why they were not written."""
    history: History | None = None
    is_complete: bool = False
    """Whether the folder has the bundle, and the page if one run shows the failure."""
    is_fresh: bool = True
    """Whether this session has written the folder. If not, the user must see `files`."""

    def text(self, session: Session, *, is_full: bool = False) -> str:
        """Return the report for a terminal. It is short only if the folder has the full one."""
        if is_full or not artefacts.is_written(self.failure, session):
            return describe(self.failure, session, full_history(self.failure, self.history), has_page=self.is_complete)
        return brief_report(self.failure, session, self.history, has_page=self.is_complete)


def listed(reports: Sequence[Report], session: Session, *, is_full: bool) -> str:
    """Return the first report of each signature, or all reports. Several end with a list of what triggers each signature."""
    if len(reports) == 1:
        return reports[0].text(session, is_full=is_full)
    if any(trial_of(report.failure.scenario) for report in reports):
        return _listed_trials(reports, session, is_full=is_full)
    groups: list[list[Report]] = []
    for report in reports:
        if not any(report.failure.has_signature_of(group[0].failure) for group in groups):
            groups.append([other for other in reports if other.failure.has_signature_of(report.failure)])
    texts, lines = [], [f"{len(groups)} distinct failure{'s' * (len(groups) != 1)}"]
    for number, group in enumerate(groups, 1):
        shown = group if is_full else group[:1]
        texts += [f"failure {number} of {len(groups)}: {item.text(session, is_full=is_full)}" for item in shown]
        lines.append(f"  {number}. {group[0].failure.signature}")
        # One line can fail with several messages, and they may have different causes.
        has_one_message = all(item.failure.headline == group[0].failure.headline for item in group)
        for failure, *_ in group:
            lines.append(f"     {', and '.join(f'fault at {site}' for site in failure.sites) or 'no fault at a site'}")
            lines += [] if has_one_message else [cut(f"       {failure.headline}", COLUMNS)]
            lines.append(f"       {folder(failure, session)}/")
    return "\n\n".join((*texts, without_controls("\n".join(lines))))


def _listed_trials(reports: Sequence[Report], session: Session, *, is_full: bool) -> str:
    """Return the first reports of a consistency check, a list of all, and the argument that accepts all differences."""
    shown = enumerate(reports if is_full else reports[:_MAX_TRIAL_REPORTS], 1)
    texts = [f"failure {number} of {len(reports)}: {item.text(session, is_full=is_full)}" for number, item in shown]
    lines, entries = [f"{len(reports)} distinct failures"], list[str]()
    for number, (failure, *_) in enumerate(reports, 1):
        lines += [f"{number:>3}. {failure.signature}", f"       {folder(failure, session)}/"]
        entries += failure.inconsistency.differences if failure.inconsistency else ()
    if quoted := [f"      {json.dumps(entry, ensure_ascii=False)}," for entry in dict.fromkeys(entries)]:
        lines += ["add those that are harmless to check_consistency():", "  accept=[", *quoted, "  ]"]
    return "\n\n".join((*texts, without_controls("\n".join(lines))))


def as_longrepr(text: str, location: tuple[str, int | None, str]) -> ReprExceptionInfo:
    """Wrap a report so that pytest's short summary has only its first line. In CI, it would repeat all of a plain string.

    pytest-xdist transfers only pytest's own classes, which have no public names.
    """
    return ReprExceptionInfo(
        reprtraceback=ReprTraceback([ReprEntryNative([f"{text}\n"])], extraline=None, style="native"),
        reprcrash=ReprFileLocation(location[0], (location[1] or 0) + 1, text.partition("\n")[0]),
    )


class Reports:
    """Writes the folders of the failures of one test. A failure replaces the earlier one that has its number."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._by_folder: dict[str, Report] = {}

    def save(self, failure: Failure, *, may_run: bool = True) -> Report:
        """Write the folder of a failure. The page and the bundle take a run each; without `may_run` they are left out."""
        try:
            report = self._write(failure, may_run=may_run)
        except OutsideError:  # it has hit the run for the page, so the failure itself stands
            return self.save(failure, may_run=False)
        except RefusedError as error:
            report = Report(failure, artefacts.not_written(error), is_fresh=False)
        self._by_folder[folder_name(failure)] = report
        return report

    def best_so_far(self, failure: Failure) -> Report:
        """Return the last saved report of a failure. Nothing runs, so it suits Ctrl-C."""
        return self._by_folder.get(folder_name(failure)) or self.save(failure, may_run=False)

    def remove(self, failure: Failure) -> None:
        """Remove the folder of a failure, if this test has written it."""
        self._by_folder.pop(folder_name(failure), None)
        if artefacts.is_written(failure, self._session):
            shutil.rmtree(artefacts.path_of(failure, self._session), ignore_errors=True)

    def save_smaller(self, failure: Failure) -> None:
        """Add the scenario of a running shrink to its folder. A page for each one would cost more than the shrink."""
        place = artefacts.path_of(failure, self._session)
        with suppress(RefusedError):  # the report says if nothing can be written
            write_file(place.joinpath(SMALLER), failure.toml().encode())

    def _write(self, failure: Failure, *, may_run: bool) -> Report:
        session, earlier = self._session, self._by_folder.get(folder_name(failure))
        place, shown = artefacts.path_of(failure, session), folder(failure, session)
        if artefacts.is_written(failure, session):
            # Drawing the page again would take several times as long as the rest of a short session.
            # A service test needs it all the same: its report has no steps, only the history of the page.
            if failure.discovery.known_from and failure.scenario.test is None and place.joinpath(VIEW).exists():
                return Report(failure, _KEPT.format(shown), is_complete=True, is_fresh=False)
            if earlier and earlier.is_complete and self._has_same_page(earlier.failure, failure):
                artefacts.rewrite_report(failure, session, earlier.history)
                place.joinpath(SMALLER).unlink(missing_ok=True)
                return earlier._replace(failure=failure)
        history = artefacts.write_failure(failure, session, with_bundle=may_run)
        return Report(failure, f"written: {shown}/", history, is_complete=may_run)

    def _has_same_page(self, one: Failure, other: Failure) -> bool:
        """Tell whether two failures with one scenario have one page. It shows the command that replays the file."""
        return replay_lines(one, self._session)[0] == replay_lines(other, self._session)[0]
