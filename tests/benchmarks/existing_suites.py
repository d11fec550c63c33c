"""Runs the tests of a project once with plain pytest and once with `pytest --simulate`, and compares the outcomes.

`python -m tests.benchmarks.existing_suites FOLDER [--every N] [--examples N] [-- OPTION...]` needs an environment with the
project and its plugins. The options go to pytest. The exit status is 1 if an outcome differs, or if no test passes.
Processor seconds leave out the processes that nothing waits for, such as the copies of a snapshot. So real seconds are printed too.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree as ET

from simharness.services.pytest_plugin.simulate import NOT_SIMULATED


class Result(NamedTuple):
    """What the JUnit report says of one test."""

    outcome: str
    message: str
    real_s: float


class Session(NamedTuple):
    """One run of pytest."""

    results: dict[str, Result]
    processor_s: float
    real_s: float

    def summary(self) -> str:
        """Return the totals in one line."""
        outcomes = dict(Counter(result.outcome for result in self.results.values()))
        tests_s = sum(result.real_s for result in self.results.values())
        return (
            f"{outcomes}, {self.processor_s:.1f} processor s, {self.real_s:.1f} real s, {tests_s:.2f} of them in tests"
        )


def read_results(report: Path) -> dict[str, Result]:
    """Return the result of each test. An error of a fixture counts as a failure, as it does under `--simulate`."""
    results: dict[str, Result] = {}
    for case in ET.parse(report).iter("testcase"):  # noqa: S314  # our own file
        name, outcome, message = f"{case.get('classname')}::{case.get('name')}", "passed", ""
        for child in case:
            if child.tag in ("failure", "error"):
                outcome, message = "failed", child.get("message", "")
            elif child.tag == "skipped" and outcome == "passed":
                outcome = "xfailed" if child.get("type") == "pytest.xfail" else "skipped"
                message = child.get("message", "")
        if message.startswith(NOT_SIMULATED):
            outcome = NOT_SIMULATED
        results[name] = Result(outcome, message, float(case.get("time", 0)))
    return results


def collect(folder: Path, options: Sequence[str]) -> list[str]:
    """Return the node ids of the tests that the options select."""
    command = [sys.executable, "-m", "pytest", *options, "--collect-only", "--verbosity=-1"]
    done = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, check=False)
    tests = [line for line in done.stdout.partition("\n\n")[0].splitlines() if "::" in line]
    if done.returncode or not tests:
        sys.exit(f"{done.stdout}\n{folder}: pytest cannot collect the tests")
    return tests


def run_pytest(folder: Path, arguments: Sequence[str], report: Path) -> Session:
    """Run pytest. Its output goes to a file beside the JUnit `report`."""
    report.unlink(missing_ok=True)
    before = os.times()
    began = time.monotonic()
    with report.with_suffix(".log").open("w") as log:
        command = [sys.executable, "-m", "pytest", f"--junit-xml={report}", "-o", "junit_duration_report=total"]
        subprocess.run([*command, *arguments], cwd=folder, stdout=log, stderr=log, check=False)
    if not report.exists():
        sys.exit(f"{report.with_suffix('.log').read_text()}\n{folder}: pytest has written no report")
    return Session(read_results(report), sum(os.times()[2:4]) - sum(before[2:4]), time.monotonic() - began)


def main() -> int:
    """Print the outcomes that differ and the totals, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="where pytest starts")
    parser.add_argument("options", nargs="*", metavar="OPTION", help="options of pytest, without paths")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="run only each Nth test")
    parser.add_argument("--examples", type=int, default=1, metavar="N", help="the first example has no stalls")
    parser.add_argument("--reports", type=Path, metavar="FOLDER", help="keep the reports and the output of pytest")
    given = parser.parse_intermixed_args()
    arguments = [*given.options, *collect(given.folder, given.options)[:: given.every]]
    simulate = ["--simulate", f"--sim-examples={given.examples}", "--sim-jobs=1", "--sim-shrink-seconds=1"]
    with tempfile.TemporaryDirectory() as temporary:
        reports = (given.reports or Path(temporary)).absolute()
        reports.mkdir(parents=True, exist_ok=True)
        outside = run_pytest(given.folder, arguments, reports / "outside.xml")
        inside = run_pytest(given.folder, [*simulate, "--hypothesis-seed=0", *arguments], reports / "inside.xml")
    missing = Result("missing", "", 0)
    tests, different = outside.results | inside.results, 0
    for test in tests:
        real, simulated = outside.results.get(test, missing), inside.results.get(test, missing)
        if real.outcome != simulated.outcome:
            different += 1
            reason = (simulated.message or real.message)[:300]
            sys.stdout.write(f"{test}: {real.outcome} outside, {simulated.outcome} inside: {reason!r}\n")
    sys.stdout.write(f"outside: {outside.summary()}\ninside: {inside.summary()}\n")
    sys.stdout.write(f"same outcome: {len(tests) - different} of {len(tests)}, {1 - different / len(tests):.1%}\n")
    return int(bool(different) or all(result.outcome != "passed" for result in outside.results.values()))


if __name__ == "__main__":
    sys.exit(main())
