"""How soon a search finds the bugs of `properties/real/libraries/test_public_bugs.py`.

`python -m tests.benchmarks.public_bugs [--seeds N] [NAME...]` prints a row for each bug. Each search has default settings and a
process of its own, and does not shrink. Times are processor seconds since the start of that process, programs included. The
exit status is 1 if a bug that has a saved file is found in fewer than four of five searches.
"""

import argparse
import io
import re
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir, redirect_stderr, redirect_stdout
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import pytest

from properties.real.entries import Entry
from properties.real.environments import environment
from properties.real.libraries.known_bugs import ENTRIES
from simharness.search import session_options
from simharness.search.failures import Failure
from tests.benchmarks.measuring import cpu_seconds_so_far
from tests.documents import ROOT

TARGET: Final = """
from hypothesis import Phase, settings

from properties.real.libraries.test_public_bugs import {name}

TestTarget = {name}.TestCase
TestTarget.settings = settings(phases=[Phase.generate])
"""


class Search(NamedTuple):
    """One run of pytest."""

    has_passed: bool
    seconds: float
    """The processor time until the first failure, or until the end."""
    output: str


class FirstFailure:
    """A pytest plugin that records the CPU time at which the first failure is printed."""

    at_s: float | None = None

    def pytest_collection_finish(self) -> None:
        """Wrap the method that prints a failure."""
        observer = session_options.current().observer
        print_failure = observer.failed

        def failed(failure: Failure) -> None:
            print_failure(failure)
            if self.at_s is None:
                self.at_s = cpu_seconds_so_far()

        observer.failed = failed  # type: ignore[method-assign]


def search_here(name: str, packages: str, options: Sequence[str]) -> Search:
    """Run pytest on the property of a bug in this process."""
    sys.path[:0] = str(ROOT), packages
    first, output = FirstFailure(), io.StringIO()
    with tempfile.TemporaryDirectory() as directory, chdir(directory), redirect_stdout(output), redirect_stderr(output):
        Path("test_target.py").write_text(TARGET.format(name=name.title().replace("_", "")), encoding="utf-8")
        # A symptom may be in a library frame, which only the full report has.
        status = pytest.main(["-v", "-p", "no:cacheprovider", "-p", "no:anyio", *options], plugins=[first])
    return Search(status == pytest.ExitCode.OK, first.at_s or cpu_seconds_so_far(), output.getvalue())


def search(entry: Entry, seed: int) -> Search:
    """Search in a new process, and keep the output of pytest in the environment of the entry."""
    installed = environment(entry.name, entry.dependencies)
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        result = pool.submit(search_here, entry.name, str(installed.packages), [f"--hypothesis-seed={seed}"]).result()
    installed.directory.joinpath(f"seed-{seed}.log").write_text(result.output, encoding="utf-8")
    return result


def measure(entry: Entry, seeds: int) -> bool:
    """Print the row of a bug, and tell whether it is found as often as expected."""
    (bug,) = entry.findings
    failed = [result for seed in range(seeds) if not (result := search(entry, seed)).has_passed]
    seconds = [result.seconds for result in failed if re.search(bug.symptom, result.output)]
    times = f"{median(seconds):.1f} ({max(seconds):.1f})" if seconds else ""
    sys.stdout.write(f"| `{entry.name}` | {len(seconds)} of {seeds} | {times} | {len(failed) - len(seconds)} |\n")
    sys.stdout.flush()
    return not entry.files("scenario.toml") or 5 * len(seconds) >= 4 * seeds


def main(arguments: Sequence[str]) -> int:
    """Print a row for each bug, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="bugs (those with a scenario file)")
    parser.add_argument("--seeds", type=int, default=5, help="seeds of Hypothesis, from 0 (5)")
    options = parser.parse_args(arguments)
    sys.stdout.write("| bug | found | until it fails | other failures |\n|---|---|---|---|\n")
    bugs = {name: entry for name, entry in ENTRIES.items() if any(bug.symptom for bug in entry.findings)}
    names = options.names or [name for name, entry in bugs.items() if entry.files("scenario.toml")]
    results = [measure(bugs[name], options.seeds) for name in names]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
