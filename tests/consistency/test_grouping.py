"""Grouping failed trials by cause hides no failure."""

import pytest
from msgspec.structs import replace

from simharness.consistency.findings import diagnosis
from simharness.consistency.findings.distinct_findings import DistinctFindings
from simharness.consistency.findings.trial_failure import TrialFailure
from simharness.consistency.formats import Difference
from simharness.consistency.result import ResultWithCheck
from simharness.pytest_plugin import reports
from simharness.search import distinct_failures
from simharness.search.failure_paths import folder
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.support.errors import OutsideError
from tests.processes.running import scenario_of


@pytest.fixture
def failures(monkeypatch):
    """The failures of a search in which each diagnosis is disturbed from outside."""

    def disturbed(*_):
        raise OutsideError("the tracer was killed")

    monkeypatch.setattr(diagnosis, "from_recording", disturbed)
    session = Session(Options())
    result = ResultWithCheck("p")
    session.begin_result(result)
    return DistinctFindings(session, "p", result.findings)


def record(failures, headline, *subjects):
    """Add a failed trial as `Judge` does, and return the failure that stands for it."""
    failure = TrialFailure(
        property_name="p", kind="event_count", headline=headline, scenario=scenario_of("failing:values")
    )
    failure = replace(failure, differences=tuple(Difference("POST /a twice", subject) for subject in subjects))
    failure = failures.examined(failure.with_discovery(number=failures.next_number))
    distinct = failures.repeated_by(failure) or failure
    failures.store(distinct)
    failures.count(failure, distinct.discovery.number)
    return distinct


def test_a_disturbed_diagnosis_keeps_the_failure(failures):
    failure = record(failures, "lost", "t.n")
    assert (failure.cause.anomaly, failure.cause.title) == (None, failure.signature)


def test_an_expected_finding_does_not_absorb_an_unexpected_trial(failures, monkeypatch):
    monkeypatch.setattr(distinct_failures, "is_expected", lambda failure, _: failure.headline == "expected")
    first = record(failures, "expected", "t.n", "KeyError")
    assert record(failures, "expected", "KeyError") is first
    assert record(failures, "unexpected", "KeyError") is not first


def test_each_finding_that_is_not_printed_names_its_report(failures, monkeypatch):
    monkeypatch.setattr(reports.artefacts, "is_written", lambda *_: True)
    found = [record(failures, "lost", f"t.{column}") for column in "abcde"][::-1]  # ranked unlike their folders
    text = reports.format_reports([reports.Report(failure, "") for failure in found], failures.session, is_full=False)
    for number in (4, 5):
        assert f"  {number}. {folder(found[number - 1], failures.session)}/report.md\n" in text
