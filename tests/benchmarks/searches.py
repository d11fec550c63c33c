"""How soon `pytest` finds the fault that a property is about, and how soon its scenario file is small.

`python -m tests.benchmarks.searches [--seeds N] [TARGET...]` prints a table. A target is a planted bug of Raft, or a test such as
`properties.real.libraries.test_real:PysyncobjKeepsEntries`. Without targets, all planted bugs of Raft are searched for.
Each search has default settings and a process of its own.
Times are seconds of processor time since the start of that process, programs included.
"""

import argparse
import io
import os
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stderr, redirect_stdout, suppress
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import pytest

from simharness.search import session_options
from simharness.search.failures import Failure
from simharness.search.shrink.passes import faults_with_ends
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from simharness.systems.raft.planted_bugs import BUGS
from tests.stateful.running import ANY_SHRINK_TIME

ROOT: Final = str(Path(__file__).parents[2])
WITH_BUG: Final = '''
from simharness.stateful.machine import property_named
from simharness.systems.raft.strategies import LINK, clusters


class RaftWithBug(property_named("raft_under_faults")):
    """Raft with a planted bug."""

    scenarios = clusters(LINK, ["{bug}"])
    max_examples = 400
'''


class Search(NamedTuple):
    """One run of pytest that found the bug."""

    failed_s: float
    """The processor time until the first failure was printed."""
    shrinking_s: float
    """How long after that pytest ended, with the small file."""
    before: int
    """The number of faults in the first file. The end of a fault does not count."""
    after: int
    """The number of faults in the small file."""


class FirstFailure:
    """A plugin of pytest that notes when the first failure is printed."""

    at_s: float | None = None
    mutations = 0

    def pytest_collection_finish(self) -> None:
        """Wrap the method that prints a failure."""
        observer = session_options.current().observer
        print_failure = observer.failed

        def failed(failure: Failure) -> None:
            print_failure(failure)
            if self.at_s is None:
                self.at_s, self.mutations = processor_seconds(), len(faults_with_ends(failure.scenario))

        observer.failed = failed  # type: ignore[method-assign]


def processor_seconds() -> float:
    """Return the processor time of this process and its descendants. Programs run in processes that are still alive."""
    return sum(process_family().values())


def process_family() -> dict[int, float]:
    """Return the ids of this process and its descendants, each with its processor time."""
    times: dict[int, tuple[int, float]] = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # the process has ended
            fields = file.read_text().rpartition(")")[2].split()
            times[int(file.parent.name)] = int(fields[1]), sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    family = {os.getpid()}
    while more := {process for process, (parent, _) in times.items() if parent in family} - family:
        family |= more
    return {process: times[process][1] for process in family}


def search(target: str, seed: int) -> Search | None:
    """Run pytest on a target; return None if it passes."""
    first = FirstFailure()
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        module, _, test = target.partition(":")
        sys.path.insert(0, ROOT)
        # pytest collects no property that a module only imports.
        imported = f"from {module} import {test}\nTestTarget = {test}.TestCase\n"
        text = imported if test else WITH_BUG.format(bug=target)
        Path("test_target.py").write_text(text, encoding="utf-8")
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            pytest.main(
                ["-q", "-p", "no:cacheprovider", ANY_SHRINK_TIME, f"--hypothesis-seed={seed}", "test_target.py"],
                plugins=[first],
            )
        ended_s = processor_seconds()
        if first.at_s is None:
            return None
        (file,) = Path(".simharness", "failures").glob("*/scenario.toml")
        after = len(faults_with_ends(load(str(file), Kinds()).scenario))
        os.chdir("/")
    return Search(first.at_s, ended_s - first.at_s, first.mutations, after)


def row(target: str, searches: Sequence[Search | None]) -> str:
    """Return the row of a target: medians over the seeds, each with the maximum."""
    found = [one for one in searches if one is not None]
    cells = [f"`{target}`", f"{len(found)} of {len(searches)}"]
    if found:
        cells += [f"{median(values):.3g} ({max(values):.3g})" for values in zip(*found, strict=True)]
    return f"| {' | '.join(cells)} |"


def main(arguments: Sequence[str]) -> None:
    """Print a row for each target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", default=[bug.name for bug in BUGS], metavar="TARGET")
    parser.add_argument("--seeds", type=int, default=5, help="seeds of Hypothesis, from 0 (5)")
    options = parser.parse_args(arguments)
    sys.stdout.write("| target | found | until it fails | until the file is small | faults before | faults after |\n")
    sys.stdout.write(f"{'|---' * 6}|\n")
    # One task for each process: its processor time includes the start of Python and all imports, as for a user.
    with ProcessPoolExecutor(1, mp_context=get_context("spawn"), max_tasks_per_child=1) as pool:
        for target in options.targets:
            searches = list(pool.map(search, [target] * options.seeds, range(options.seeds)))
            sys.stdout.write(row(target, searches) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main(sys.argv[1:])
