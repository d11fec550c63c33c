"""The test of `examples/shop/`. It needs PostgreSQL, Redis and the extra `servers`.

`python -m tests.benchmarks.shop bugs [--seeds N] [--bug NAME] [--shrink N]` tells how soon each bug is found, and how small its
file gets. It exits with 1 if a bug is found with less than four in five seeds.
`python -m tests.benchmarks.shop report [--bug NAME] [--seed N]` tells how long after the failing example its report is printed.
`python -m tests.benchmarks.shop correct [--examples N] [--seed N]` searches in the correct shop, and exits with 1 if that fails.

Each search is a run of pytest with default settings. Times are processor seconds of all its processes, since its start.
The first search in each shop includes the set-up of the database.
"""

import argparse
import ast
import io
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Final

import pytest

from simharness.search import session_options
from simharness.search.shrink.passes import faults_with_ends
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.simulator.scenario_files.loader import load
from tests.benchmarks.measuring import cpu_seconds_so_far

SHOP: Final = Path(__file__).parents[2] / "examples" / "shop"
BUGS: Final = sorted(patch.stem for patch in SHOP.glob("bugs/*.patch"))


class Search:
    """A plugin of pytest that measures one search. Without `shrinks` it ends pytest at the first report."""

    def __init__(self, *, shrinks: bool) -> None:
        self.shrinks = shrinks
        self.examples = self.shrink_runs = self.status = 0
        self.first_example_s = self.last_example_s = self.failed_s = self.ended_s = 0.0
        self.report_s = self.report_real_s = 0.0
        """The time from the failing example until its report is printed."""
        self.output = self.failure = ""

    def pytest_collection_finish(self) -> None:
        observer = session_options.current().observer
        show_example, show_failure, show_shrink = observer.searching, observer.failed, observer.shrinking
        save_failure = observer.found

        def searching(*arguments) -> None:
            show_example(*arguments)
            self.examples += 1
            self.last_example_s = cpu_seconds_so_far()
            self.first_example_s = self.first_example_s or self.last_example_s

        def found(failure) -> None:
            self.examples, self.failed_s, self.report_real_s = (
                failure.discovery.examples,
                cpu_seconds_so_far(),
                -time.monotonic(),
            )
            save_failure(failure)

        def failed(failure) -> None:
            show_failure(failure)
            self.report_s = cpu_seconds_so_far() - self.failed_s
            self.report_real_s += time.monotonic()
            if not self.shrinks:
                pytest.exit("found")

        def shrinking(*arguments) -> None:
            show_shrink(*arguments)
            self.shrink_runs += 1

        observer.searching, observer.found, observer.failed, observer.shrinking = searching, found, failed, shrinking


def describe(file: Path) -> str:
    """Return the number of orders and the faults of a scenario file."""
    scenario = load(str(file), KINDS).scenario
    orders = ast.literal_eval(scenario.test.arguments["orders"])
    faults = [kind_of(mutation_of(faults_of(scenario)[first])) for first, *_ in faults_with_ends(scenario)]
    return f"orders: {len(orders)}, faults: {', '.join(faults) or 'none'}"


def _search_here(shop: Path, options: Sequence[str], search: Search) -> Search:
    os.chdir(shop)
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        search.status = int(
            pytest.main(["-q", "--disable-warnings", "-p", "no:cacheprovider", *options], plugins=[search])
        )
    search.ended_s, search.output = cpu_seconds_so_far(), output.getvalue()
    search.failure = "; ".join(map(describe, Path(".simharness").glob("failures/*/scenario.toml")))
    return search


def run_search(shop: Path, *options: str, shrinks: bool = True) -> Search:
    """Run pytest in a new process, which knows no earlier failure."""
    for folder in (".hypothesis", ".simharness/known", ".simharness/failures"):
        shutil.rmtree(shop / folder, ignore_errors=True)
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        return pool.submit(_search_here, shop, options, Search(shrinks=shrinks)).result()


@contextmanager
def shop_with(bug: str | None) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(SHOP, Path(directory, "shop"), ignore=shutil.ignore_patterns(".*", "__pycache__"))
        if bug is not None:
            subprocess.run(["git", "apply", f"bugs/{bug}.patch"], cwd=copy, check=True)
        yield copy


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def find(bug: str, seeds: range, shrunk: int) -> bool:
    """Print a line for each seed, and the median. The first `shrunk` failures shrink."""
    times = list[float]()
    with shop_with(bug) as shop:
        for seed in seeds:
            search = run_search(shop, f"--hypothesis-seed={seed}", shrinks=len(times) < shrunk)
            if not search.failed_s:
                say(
                    f"{bug}, seed {seed}: not found in {search.examples} examples{search.output if search.status else ''}"
                )
                continue
            times.append(search.failed_s)
            size = (
                f"shrunk by {search.shrink_runs} runs in {search.ended_s - search.failed_s:.0f} s to"
                if search.shrinks
                else "not shrunk,"
            )
            say(
                f"{bug}, seed {seed}: example {search.examples}, after {search.failed_s:.0f} s; {size} {search.failure}"
            )
    all_times = times + [float("inf")] * (len(seeds) - len(times))
    say(f"{bug}: found with {len(times)} of {len(seeds)} seeds, median {median(all_times):.0f} s")
    return 5 * len(times) >= 4 * len(seeds)


def time_report(bug: str, seed: int) -> bool:
    """Print how long the first report takes, and tell whether the search has found the bug."""
    with shop_with(bug) as shop:
        search = run_search(shop, f"--hypothesis-seed={seed}", shrinks=False)
    times = f"its report {search.report_s:.1f} s later ({search.report_real_s:.1f} s of real time)"
    result = f"example {search.examples} fails after {search.failed_s:.0f} s, {times}"
    say(f"{bug}, seed {seed}: {result if search.failed_s else 'not found'}")
    return bool(search.failed_s)


def correct(examples: int, seed: int) -> bool:
    """Print the speed of a search in the correct shop, and tell whether it passes."""
    with shop_with(None) as shop:
        search = run_search(shop, f"--hypothesis-seed={seed}", f"--sim-examples={examples}")
    say(search.output)
    rate = (search.examples - 1) / (search.last_example_s - search.first_example_s)
    say(
        f"{search.examples} examples: {search.first_example_s:.0f} s until the first has ended, then {rate:.2f} a second"
    )
    return search.status == 0


def main(arguments: Sequence[str]) -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["bugs", "report", "correct"])
    parser.add_argument("--bug", choices=BUGS, action="append", help="only this bug")
    parser.add_argument("--seed", type=int, default=0, help="the first seed of Hypothesis (0)")
    parser.add_argument("--seeds", type=int, default=5, help="searches for each bug (5)")
    parser.add_argument("--shrink", type=int, default=sys.maxsize, help="shrink only so many failures of each bug")
    parser.add_argument("--examples", type=int, default=500, help="examples of the correct shop (500)")
    options = parser.parse_args(arguments)
    if options.what == "correct":
        return 0 if correct(options.examples, options.seed) else 1
    if options.what == "report":
        reported = [time_report(bug, options.seed) for bug in options.bug or BUGS]
        return 0 if all(reported) else 1
    seeds = range(options.seed, options.seed + options.seeds)
    found = [find(bug, seeds, options.shrink) for bug in options.bug or BUGS]
    return 0 if all(found) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
