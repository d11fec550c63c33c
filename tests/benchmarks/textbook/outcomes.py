"""Decide the outcome of one case of the textbook benchmark, from the files that pytest has written.

This reads only saved files: `--sim-json`, and the scenario file and the bundle of each failure.
So the benchmark can compare two implementations of the consistency check.
"""

import json
import tomllib
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from simharness.search.failures import NOT_IN_A_RUN


class Variant(StrEnum):
    """Which code a case runs. The values are pytest's parameter ids."""

    BUG = "bug"
    TWIN = "twin"


class Outcome(StrEnum):
    """How a case has ended."""

    FOUND = "found"
    MISSED = "missed"
    GREEN = "green"
    RACE_ALARM = "race alarm"
    FAULT_ALARM = "fault alarm"
    """The twin failed under a fault, and in none of its races."""
    INCOMPLETE = "incomplete"
    """The search left trials untried, and one of them could change the outcome."""
    INCONCLUSIVE = "inconclusive"
    ERROR = "error"
    """The test was refused, or it failed for another reason than a finding."""


class Cause(StrEnum):
    """Why an example has failed. Only the first two are findings of the check."""

    RACE = "race"
    FAULT = "fault"
    BASELINE = "baseline"
    SIMULATOR = "simulator"


class Failure(NamedTuple):
    """One distinct failure of a search."""

    cause: Cause
    headline: str


class Search(NamedTuple):
    """What one run of pytest has reported. The defaults describe a test that could not start."""

    exit_status: int
    verdict: str = "Unfinished"
    trials_run: int = 0
    trials_listed: int = 0
    failures: Sequence[Failure] = ()


def read_search(report: Path, project: Path, exit_status: int) -> Search:
    """Read the `--sim-json` file of a session that ran one test in the folder `project`."""
    records = json.loads(report.read_bytes())["searches"] if report.exists() else []
    if not records:
        return Search(exit_status)
    (record,) = records
    failures = [Failure(_read_cause(failure, project), failure["headline"]) for failure in record["failures"]]
    coverage = record["fault_coverage"]
    if coverage is None or coverage["consistency"] is None:
        return Search(exit_status, record["verdict"], failures=failures)
    counts = coverage["consistency"]
    return Search(exit_status, record["verdict"], counts["tried"], counts["trials"], failures)


def _read_cause(failure: Mapping[str, Any], project: Path) -> Cause:
    folder = project / failure["folder"]
    if failure["signature"] in NOT_IN_A_RUN or not _was_simulated_to_the_end(folder / "bundle"):
        return Cause.SIMULATOR
    scenario = tomllib.loads(folder.joinpath("scenario.toml").read_text("utf-8"))
    trial = scenario["test"].get("consistency")
    if trial is None:
        return Cause.BASELINE
    return Cause.FAULT if len(trial["requests"]) == 1 else Cause.RACE


def _was_simulated_to_the_end(bundle: Path) -> bool:
    """Tell whether the run has neither aborted nor failed on a feature that the simulator lacks."""
    if not bundle.exists():
        return False
    manifest = json.loads(bundle.joinpath("manifest.json").read_bytes())
    if manifest["termination"]["reason"] == "aborted":
        return False
    for line in bundle.joinpath("events.ndjson").read_bytes().splitlines():
        event = json.loads(line)["event"]
        if event["kind"] == "ProgramFailed" and event.get("is_not_simulated"):
            return False
    return True


def outcome_of(variant: Variant, search: Search) -> Outcome:
    """Return the outcome of a case. A test that merely fails has not found its bug."""
    if search.verdict == "Inconclusive":
        return Outcome.INCONCLUSIVE
    if _has_error(search):
        return Outcome.ERROR
    causes = {failure.cause for failure in search.failures}
    if variant is Variant.BUG and causes:
        return Outcome.FOUND
    if Cause.RACE in causes:
        return Outcome.RACE_ALARM
    if search.trials_run == 0 or search.trials_run < search.trials_listed:
        return Outcome.INCOMPLETE
    if Cause.FAULT in causes:
        return Outcome.FAULT_ALARM
    return Outcome.MISSED if variant is Variant.BUG else Outcome.GREEN


def _has_error(search: Search) -> bool:
    if search.verdict == "Pass":
        return search.exit_status != pytest.ExitCode.OK  # a test can still fail in its teardown
    if search.verdict == "Fail" and search.exit_status == pytest.ExitCode.TESTS_FAILED:
        return any(failure.cause in (Cause.BASELINE, Cause.SIMULATOR) for failure in search.failures)
    return True
