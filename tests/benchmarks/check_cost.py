"""The cost of consistency checks in an older checkout and in this one.

`python -m tests.benchmarks.check_cost OLD [APPLICATION...]` measures the test of one request, and then the whole check
of each named folder of `properties/real`. It needs Linux, PostgreSQL and `uv`.

Times are CPU seconds of all processes. Both checkouts work at the same time on one core, so a machine whose speed varies
slows both alike. An earlier run that is not measured fills the caches of `setup` and of the bytecode.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from tests.benchmarks import timed_search
from tests.documents import ROOT

_TEXTBOOK: Final = Path(__file__).with_name("textbook") / "project"
_ONE_REQUEST: Final = "test_textbook.py::test_lost_update[twin]"
_OUTPUT: Final = ROOT / ".simharness" / "check_cost"
_OPTIONS: Final = ("--hypothesis-seed=1", "--sim-jobs=1", "--sim-shrink-seconds=0", "--sim-no-skip")
_WHOLE_CHECK: Final = ("--sim-all-faults", "--sim-keep-going")
_MEMORY_PERIOD_SECONDS: Final = 2
_COLUMNS: Final = "{:<12}  {:<8}  {:>6}  {:>8}  {:>7}  {:>11}  {:>8}"


class Work(NamedTuple):
    """One test of one checkout."""

    checkout: Path
    project: Path
    tests: Sequence[str]
    requirements: Sequence[str]
    python: str = sys.executable


class Cost(NamedTuple):
    """The measurements of one whole check."""

    trials: int
    findings: int
    cpu_seconds: float
    first_trial_seconds: float
    """From the start of pytest until the first trial is judged."""
    peak_mib: int


def _one_request(checkout: Path) -> Work:
    """Both checkouts run this checkout's test, because an older one may lack it."""
    requirements = _TEXTBOOK.joinpath("requirements.txt").read_text("utf-8").split()
    return Work(checkout, _TEXTBOOK, [_ONE_REQUEST], requirements)


def _application(checkout: Path, name: str) -> Work:
    project = checkout / "properties" / "real" / name
    settings = tomllib.loads(project.joinpath("pyproject.toml").read_text("utf-8"))
    tests = sorted(file.name for file in project.glob("test_*.py"))
    python = settings["tool"]["collection"].get("python", sys.executable)
    return Work(checkout, project, tests, settings["project"]["dependencies"], python)


class Runner:
    """Runs one `Work` in its own environment and copy of the project. Call `prepare`, and then `measure`."""

    def __init__(self, work: Work, folder: Path) -> None:
        self._work = work
        self._folder = folder
        self._project = folder / "project"
        self._environment = folder / "environment"

    def prepare(self) -> None:
        """Install the packages, and run the baseline once."""
        work = self._work
        shutil.copytree(work.project, self._project, ignore=shutil.ignore_patterns(".*", "__pycache__"))
        subprocess.run(["uv", "venv", "--quiet", "--python", work.python, self._environment], check=True)
        packages = ["--editable", str(work.checkout), "pytest", *work.requirements]
        subprocess.run(["uv", "pip", "install", "--quiet", "--python", self._environment, *packages], check=True)
        self._start_pytest("warm-up", "--sim-examples=1").wait()
        # A record of that search could change the next one.
        for path in self._project.glob(".simharness/*/"):
            if path.is_dir() and path.name != "setup":
                shutil.rmtree(path)

    def measure(self) -> Cost:
        """Run the whole check."""
        process = self._start_pytest("check", *_WHOLE_CHECK)
        peak_kib = 0
        while process.returncode is None:
            peak_kib = max(peak_kib, timed_search.family_resources(process.pid)["memory_kib"])
            with suppress(subprocess.TimeoutExpired):
                process.wait(_MEMORY_PERIOD_SECONDS)

        log = self._folder / "check.log"
        if "Ran all " not in log.read_text("utf-8"):
            sys.exit(f"the check has not finished. See {log}")
        result = json.loads(self._folder.joinpath("check.json").read_text("utf-8"))
        trial_ends = result["judged_s"][1:]  # the first example is the baseline
        return Cost(len(trial_ends), len(result["failures"]), result["processor_s"], trial_ends[0], peak_kib // 1_024)

    def _start_pytest(self, step: str, *options: str) -> subprocess.Popen[bytes]:
        programs = self._environment / "bin"
        variables = os.environ | {"PATH": f"{programs}{os.pathsep}{os.environ['PATH']}", "PYTHONDONTWRITEBYTECODE": ""}
        command = [str(programs / "python"), timed_search.__file__, str(self._folder / f"{step}.json")]
        command += [*self._work.tests, *_OPTIONS, *options]
        with self._folder.joinpath(f"{step}.log").open("wb") as log:
            return subprocess.Popen(command, cwd=self._project, env=variables, stdout=log, stderr=subprocess.STDOUT)


def _compare(name: str, old_work: Work, new_work: Work, folder: Path) -> None:
    runners = [Runner(old_work, folder / f"{name}-old"), Runner(new_work, folder / f"{name}-new")]
    with ThreadPoolExecutor() as pool:
        list(pool.map(Runner.prepare, runners))
        old, new = pool.map(Runner.measure, runners)
    for label, cost in (("old", old), ("new", new)):
        seconds = f"{cost.cpu_seconds:.1f}", f"{cost.first_trial_seconds:.1f}"
        _say(_COLUMNS.format(name, label, cost.trials, cost.findings, *seconds, cost.peak_mib))
    shares = f"{new.cpu_seconds / old.cpu_seconds:.0%}", f"{new.first_trial_seconds / old.first_trial_seconds:.0%}"
    _say(_COLUMNS.format(name, "new/old", "", "", *shares, ""))


def _say(line: str) -> None:
    sys.stdout.write(f"{line.rstrip()}\n")
    sys.stdout.flush()


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=lambda text: Path(text).resolve(), metavar="OLD", help="an older checkout")
    parser.add_argument("applications", nargs="*", metavar="APPLICATION", help="such as helpdesk or ihatemoney")
    options = parser.parse_args()
    if shutil.which("uv") is None:
        parser.error("`uv` is not on PATH. Install it with `pip install uv`")
    if not options.old.joinpath("simharness").is_dir():
        parser.error(f"{options.old} is not a checkout of simharness")
    for checkout in (options.old, ROOT):
        for name in options.applications:
            if not checkout.joinpath("properties", "real", name, "pyproject.toml").exists():
                parser.error(f"{name}: no such folder in {checkout}/properties/real")
    return options


def main() -> None:
    """Print three rows for each test: the old cost, the new cost, and their ratio."""
    options = _parse_arguments()
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    _OUTPUT.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=_OUTPUT))
    _say(f"pytest's output: {folder}")
    _say(_COLUMNS.format("test", "checkout", "trials", "findings", "CPU s", "first trial", "peak MiB"))
    _compare("one_request", _one_request(options.old), _one_request(ROOT), folder)
    for name in options.applications:
        _compare(name, _application(options.old, name), _application(ROOT, name), folder)


if __name__ == "__main__":
    main()
