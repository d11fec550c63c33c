"""Tests each preset with its usual Python client, and prints what that costs. It exits with 1 after a failure or a second digest.

`python -m tests.benchmarks.presets [NAME...] [--runs N] [--examples N]`.
The tests and their requirements are in `deployments/presets`.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import chdir
from importlib import import_module
from pathlib import Path
from typing import Final

import simharness as sim
from tests.benchmarks.measuring import cpu_clock
from tests.benchmarks.shop import say
from tests.services.test_runs import scenario_of

NAMES: Final = ("valkey", "nginx", "mariadb", "nats", "rabbitmq", "celery", "mongodb", "replica_set")
_PROJECT: Final = Path(__file__).parent / "deployments" / "presets"


def passes_search(project: Path, name: str, examples: int) -> bool:
    """Search with the default faults on one core. The CPU time includes `setup`, the starts and the second runs."""
    command = [sys.executable, "-m", "pytest", "-q", f"test_{name}.py", "--sim-no-skip", "--sim-jobs=1"]
    command += ["--hypothesis-seed=1", f"--sim-examples={examples}", "--sim-shrink-seconds=1"]
    with cpu_clock(os.getpid()) as clock:
        status = subprocess.run(command, cwd=project, check=False).returncode
        say(f"{name}: {clock():.0f} CPU seconds for {examples} examples")
    return status == 0


def has_one_digest(project: Path, name: str, runs: int) -> bool:
    """Run one example without faults again and again, each time cold."""
    (test,) = [value for key, value in vars(import_module(f"test_{name}")).items() if key.startswith("test_")]
    with chdir(project):
        scenario, digests = scenario_of(test), set()
        for number in range(1, runs + 1):
            run = sim.simulate(scenario)
            digests.add(run.digest)
            say(f"{name}: {number} cold runs, digests: {' '.join(sorted(digest[:8] for digest in digests))}")
            if not run.trace.of_kind("TestReturned"):
                say(f"{name}: the test function has not returned")
                return False
    return len(digests) == 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=NAMES, metavar="NAME", help=", ".join(NAMES))
    parser.add_argument("--runs", type=int, default=20, help="cold runs of one example (20)")
    parser.add_argument("--examples", type=int, default=30, help="examples of the search (30)")
    options, results = parser.parse_args(), []
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory, "presets")
        shutil.copytree(_PROJECT, project, ignore=shutil.ignore_patterns(".*", "__pycache__"))
        sys.path.insert(0, str(project))
        for name in options.names:
            results.append(passes_search(project, name, options.examples))
            results.append(has_one_digest(project, name, options.runs))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
