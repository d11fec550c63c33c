"""Put a failure into words.

A report has five parts: the headline, the evidence, the steps of a property, the history, and an
ending of labelled lines such as `replay:`. It comes in two lengths:

- `describe` returns the full report, for the exception, `pytest -v` and `report.md`.
- `report_text.py` builds the short report for one screen, from `evidence_lines` and `brief_ending`.

To add a labelled line, edit `_full_ending`, and also `brief_ending` if the short report needs the line.
"""

import shlex
from collections.abc import Sequence
from functools import cache
from typing import Final

from simharness.report.printed_steps import printed_steps
from simharness.report.replay_commands import best_replay_line, look_lines, replay_lines
from simharness.report.story.failure_history import History, HistoryRow, history_lines
from simharness.report.story.record_text import describe_event, is_mutation
from simharness.report.vacuity_text import vacuity_report
from simharness.search.failure_paths import REPORT, folder, scenario_path
from simharness.search.failures import Failure, with_replayed_steps
from simharness.search.session_options import Session, current
from simharness.simulator.checks.claims import (
    milliseconds,
)
from simharness.simulator.scenario.checks import Event
from simharness.simulator.scenario.scenario import Scenario, mutation_counts
from simharness.support.safe_repr import file_and_line, responsible_frame, without_controls

_MAX_ERROR_LINES: Final = 16

_CAN_SHRINK_MORE: Final = "note:     shrinking stopped early. To continue: simharness shrink {}"
_SHRINK_SECONDS: Final = (
    "          Only pytest shrinks drawn values too. To give it more time, {}pass --sim-shrink-seconds={}"
)
_KNOWN: Final = (
    "known:    found earlier; this is the saved example, with the current settings and fault kinds of the test.\n"
    "          The seed below belongs to the search that found it.\n"
    "          It runs first until it passes. To forget it, remove {}"
)


class PropertyFailedError(AssertionError):
    """A property does not hold. The text contains everything that is needed to replay it."""

    def __init__(self, failure: Failure, text: str) -> None:
        self.failure = failure
        super().__init__(text)


@cache
def _failed_class(kind: str) -> type[PropertyFailedError]:
    """Return the exception type of a failure kind, so that pytest's summary names the kind."""
    name = "".join(part.capitalize() for part in kind.rpartition(":")[2].split("_")) + "Failed"
    return type(name, (PropertyFailedError,), {"__doc__": f"The failure kind `{kind}`.", "__module__": __name__})


def failure_error(failure: Failure, session: Session) -> PropertyFailedError:
    """Return the exception that reports a failure."""
    return _failed_class(failure.kind)(failure, describe(failure, session))


class InconclusiveSearchError(AssertionError):
    """A search has found no failure, but has left something untested."""


def fail_test_with(failure: Failure | None) -> None:
    """End a test with the failure that its search has returned. Return only if the verdict is Pass.

    Raises:
        PropertyFailedError: If there is a failure.
        InconclusiveSearchError: If the search is Inconclusive. Under pytest, the plugin has already ended such a test.
    """
    __tracebackhide__ = True
    session = current()
    if failure is not None:
        raise failure_error(failure, session)
    if untested := vacuity_report(session.results()[-1], session.options):
        raise InconclusiveSearchError(untested)


def describe(
    failure: Failure,
    session: Session,
    history: Sequence[str] = (),
    *,
    rows: Sequence[HistoryRow] = (),
    cause: Sequence[str] = (),
    has_page: bool = True,
    may_run: bool = True,
) -> str:
    """Return the full report.

    Args:
        failure: The failure to report.
        session: Supplies the paths and options in the commands.
        history: The lines about the faults and about what led to the failure.
        rows: The rows that those lines show.
        cause: The lines that name and prove the cause of a failed trial. They come first.
        has_page: Whether the failure's folder has a run page.
        may_run: Whether the steps may run again if the failure has not kept them.
    """
    if may_run:
        failure = with_replayed_steps(failure)
    lines = [*cause, failure.headline, *evidence_lines(failure, rows)]
    if steps := printed_steps(failure, scenario_path(failure, session)):
        lines += ["", *steps, ""]
    if history:
        lines += [*history, ""]
    lines += _full_ending(failure, session, has_page=has_page)
    return without_controls("\n".join(lines))


def _full_ending(failure: Failure, session: Session, *, has_page: bool) -> list[str]:
    """Return the labelled lines of the full report."""
    discovery = failure.discovery
    file = scenario_path(failure, session)

    lines = [f"note:     {note}" for note in failure.notes]
    lines.append(f"scenario: {file}  ({_scenario_size(failure.scenario)}, seed {failure.scenario.seed})")
    if discovery.runtime:
        lines.append(f"runtime:  {discovery.runtime}")
    if discovery.known_from:
        lines.append(_KNOWN.format(discovery.known_from))
    if discovery.can_shrink_more:
        lines += _how_to_shrink_more(file, session)
    lines += _warning_lines(failure)
    lines += [f"replay:   {line}" for line in replay_lines(failure, session)]
    if discovery.blob:
        lines.append(f"replay:   {discovery.blob}")
    lines += [f"look at:  {line}" for line in look_lines(failure, session, has_page=has_page)]
    return lines


def brief_ending(failure: Failure, session: Session, *, has_page: bool) -> list[str]:
    """Return the labelled lines of the short report."""
    discovery = failure.discovery

    lines = [f"note:     {note}" for note in failure.notes]
    if discovery.known_from:
        lines.append(f"known:    found earlier. To forget it, remove {discovery.known_from}")
    if discovery.can_shrink_more:
        lines.append(_CAN_SHRINK_MORE.format(shlex.quote(scenario_path(failure, session))))
    lines += _warning_lines(failure)
    lines.append(f"replay:   {best_replay_line(failure, session)}")
    if discovery.blob:
        lines.append(f"replay:   {discovery.blob}")
    lines += [f"look at:  {line}" for line in look_lines(failure, session, has_page=has_page)]
    lines.append(f"details:  {folder(failure, session)}/{REPORT}, or pytest -v")
    return lines


def _scenario_size(scenario: Scenario) -> str:
    peers = _counted(len(scenario.peers), "peers")
    if scenario.test is not None:  # a test function may inject faults by hand, and ends by itself
        return peers
    mutations = [_counted(number, plural) for plural, number in mutation_counts(scenario).items()]
    return ", ".join([peers, *mutations, milliseconds(scenario.duration_ns)])


def _counted(number: int, plural: str) -> str:
    noun = plural[:-1] if number == 1 else plural
    return f"{number} {noun}"


def _warning_lines(failure: Failure) -> list[str]:
    if not failure.differs:
        return []
    first, *rest = failure.differs
    return [f"warning:  {first}", *(f"          {line}" for line in rest)]


def _how_to_shrink_more(file: str, session: Session) -> list[str]:
    lines = [_CAN_SHRINK_MORE.format(shlex.quote(file))]
    if seconds := session.options.large_shrink_seconds or session.options.shrink_seconds:
        # A known failure is not shrunk again, so more time alone would not help.
        forget = f"remove {session.known_file} and " if session.known_file else ""
        lines.append(_SHRINK_SECONDS.format(forget, 2 * seconds))
    return lines


def evidence_lines(failure: Failure, rows: Sequence[HistoryRow] = ()) -> list[str]:
    """Return the claim and its evidence, without the cited events that the report shows among these `rows`."""
    lines = [f"claim: {failure.claim}"] if failure.claim else []
    if failure.replayed is not None and failure.replayed.error is not None:
        lines += _error_lines(failure.replayed.error.error)
    lines += _event_lines([event for event in failure.cited if not any(_shows(row, event) for row in rows)])
    lines += [line for line in failure.evidence if all(line != row.text for row in rows)]
    return [f"  {line}" for line in lines]


def _error_lines(error: BaseException) -> list[str]:
    """Return the user's failing line and the error message. Under pytest, the message has the values of an `assert`."""
    message = f"{type(error).__name__}: {error}".removesuffix(": ")
    lines = message.splitlines()[:_MAX_ERROR_LINES]
    frame = responsible_frame(error)
    if frame is not None:
        lines.insert(0, f"{file_and_line(error)}: {frame.line}")
    return lines


def _shows(row: HistoryRow, event: Event) -> bool:
    if row.at_ns != event.at_ns:
        return False
    return row.text == describe_event(event) or (is_mutation(event) and row.style == "fault")


def _event_lines(events: Sequence[Event]) -> list[str]:
    rows = [HistoryRow(event.at_ns, event.number, event.host or "network", describe_event(event)) for event in events]
    return history_lines(History(rows))
