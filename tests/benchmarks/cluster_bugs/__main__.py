"""How soon a search finds public bugs of etcd, Sentinel and ZooKeeper, and how far it shrinks them.

`python -m tests.benchmarks.cluster_bugs [--seeds N...] [TEST...]` prints a row for each test and seed. A test is a name in
`project/`, or the path of another test file. The old versions of etcd must be in the folders `$ETCD_VERSIONS/etcd-VERSION`,
as the job `cluster_bugs` of `.ci/on_demand` installs them. CPU time covers all processes until the first failure is saved.
The exit code is 1 if no seed finds the bug of a test.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path
from typing import Final, NamedTuple

from simharness.search.shrink.passes import faults_with_ends
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.simulator.scenario_files.loader import load
from tests.benchmarks.measuring import cpu_clock

PROJECT: Final = Path(__file__).with_name("project")
TESTS: Final = {
    "etcd_11456": "test_old_etcd.py::test_a_lock_has_a_fencing_token",
    "etcd_14370": "test_old_etcd.py::test_one_old_member",
    "sentinel": "test_sentinel.py::test_set",
    "zookeeper_1675": "test_zookeeper.py::test_register",
}
_POLL_SECONDS: Final = 0.5
_MANY_EXAMPLES: Final = 100_000


class Result(NamedTuple):
    is_found: bool
    description: str


def search(target: str, seed: int, options: argparse.Namespace) -> Result:
    """Run one search in an empty directory."""
    command = [sys.executable, "-m", "pytest", "-x", "-p", "no:cacheprovider", target, f"--hypothesis-seed={seed}"]
    command += [f"--sim-examples={_MANY_EXAMPLES}", "--sim-json=result.json", "--rootdir=.", *options.pytest]
    with tempfile.TemporaryDirectory() as directory, Path(directory, "output").open("w") as output:
        folder = Path(directory)
        with subprocess.Popen(command, cwd=folder, stdout=output, stderr=output) as run, cpu_clock(run.pid) as clock:
            while run.poll() is None and not _saved_failures(folder) and clock() < options.cpu_minutes * 60:
                time.sleep(_POLL_SECONDS)
            seconds = clock()
            if not _saved_failures(folder):
                run.terminate()  # a background job may ignore SIGINT
        if not folder.joinpath("result.json").exists():
            sys.exit(f"{folder.joinpath('output').read_text()}\n{target}: pytest wrote no result")
        (result,) = json.loads(folder.joinpath("result.json").read_text())["searches"]
        cost = f"{result['examples']} examples, {seconds:.0f} CPU s"
        if not result["failures"]:
            return Result(is_found=False, description=f"nothing in {cost}")
        with chdir(folder):  # the file's paths are relative to the directory of its search
            scenario = load(str(_saved_failures(folder)[0]), Kinds()).scenario
        faults = [mutation_of(faults_of(scenario)[indices[0]]) for indices in faults_with_ends(scenario)]
        kinds = [fault.kind for fault in faults if not fault.is_end(scenario)]
        headline = result["failures"][0]["headline"][:100]
        return Result(is_found=True, description=f"found in {cost}; shrunk to {', '.join(kinds)}; {headline}")


def _saved_failures(folder: Path) -> list[Path]:
    return sorted(folder.glob(".simharness/failures/*/scenario.toml"))


def main(arguments: Sequence[str]) -> int:
    """Print a row for each search, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.cluster_bugs", description=__doc__)
    parser.add_argument("tests", nargs="*", default=list(TESTS), metavar="TEST", help=f"default: {' '.join(TESTS)}")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--cpu-minutes", type=float, default=20, help="the limit of each search, without shrinking")
    parser.add_argument("--pytest", action="append", default=[], metavar="OPTION", help="as in --pytest=--sim-jobs=1")
    options = parser.parse_args(arguments)
    missed = set(options.tests)
    for test in options.tests:
        target = str(PROJECT / TESTS[test] if test in TESTS else Path(test).resolve())
        for seed in options.seeds:
            result = search(target, seed, options)
            sys.stdout.write(f"{test}, seed {seed}: {result.description}\n")
            sys.stdout.flush()
            if result.is_found:
                missed.discard(test)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
