"""How many of twenty textbook bugs `world.check_consistency` finds, and whether their correct twins pass.

`python -m tests.benchmarks.textbook [--observe] [--audit] [--bugs | --twins] [NAME...]` prints a row for each *case*,
which is one bug or one twin. It needs PostgreSQL, Redis and the packages in `project/requirements.txt`.

Each case is one run of pytest with the whole trial list. A bug stops at its first finding, and a twin runs to the end.
Times are CPU seconds of all processes. The first case includes the setup of the database.

The exit status is 1 if a twin has a race alarm, a case has no result, or fewer bugs are found than `--require` says.
A fault alarm is only counted, because two twins are debatable under faults.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.etree import ElementTree as ET

from tests.benchmarks.measuring import cpu_clock
from tests.benchmarks.textbook.outcomes import Outcome, Search, Variant, outcome_of, read_search
from tests.documents import ROOT

PROJECT: Final = Path(__file__).with_name("project")
TEST_FILE: Final = "test_textbook.py"
NAMES: Final = re.findall(r"^def test_(\w+)", PROJECT.joinpath(TEST_FILE).read_text("utf-8"), re.MULTILINE)

_OUTPUT: Final = ROOT / ".simharness" / "textbook"
_OPTIONS: Final = ("--sim-all-faults", "--sim-jobs=1", "--sim-shrink-seconds=0", "--sim-no-skip")
_STOP_OPTIONS: Final = {Variant.BUG: "--exitfirst", Variant.TWIN: "--sim-keep-going"}
_UNACCEPTABLE: Final = (Outcome.RACE_ALARM, Outcome.INCOMPLETE, Outcome.INCONCLUSIVE, Outcome.ERROR)
_COLUMNS: Final = "{:<17}  {:<7}  {:<12}  {:>10}  {:>5}  {}"


class Row(NamedTuple):
    """The result of one case."""

    name: str
    variant: Variant
    outcome: Outcome
    search: Search
    cpu_seconds: float
    detail: str

    def __str__(self) -> str:
        trials = f"{self.search.trials_run} of {self.search.trials_listed}"
        return _COLUMNS.format(self.name, self.variant, self.outcome, trials, f"{self.cpu_seconds:.0f}", self.detail)


class Runner:
    """Runs cases in a new copy of the project, which has no known failures that would shorten a search."""

    def __init__(self, seed: int, variables: Mapping[str, str]) -> None:
        self._seed = seed
        self._environment = {**os.environ, **variables}
        _OUTPUT.mkdir(parents=True, exist_ok=True)
        self.folder = Path(tempfile.mkdtemp(prefix="run-", dir=_OUTPUT))
        self.project = self.folder / "project"
        shutil.copytree(PROJECT, self.project, ignore=shutil.ignore_patterns(".*", "__pycache__"))

    def run_case(self, name: str, variant: Variant) -> Row:
        """Run pytest on one case, and keep its output."""
        log = self.folder / f"{name}-{variant}.log"
        json_report = log.with_suffix(".json")
        junit_report = log.with_suffix(".xml")
        command = [sys.executable, "-m", "pytest", "-v", f"{TEST_FILE}::test_{name}[{variant}]"]
        command += [f"--hypothesis-seed={self._seed}", *_OPTIONS, _STOP_OPTIONS[variant]]
        command += [f"--sim-json={json_report}", f"--junitxml={junit_report}"]

        with log.open("wb") as output, cpu_clock(os.getpid()) as clock:
            process = subprocess.run(
                command, cwd=self.project, env=self._environment, stdout=output, stderr=subprocess.STDOUT, check=False
            )
            cpu_seconds = clock()

        search = read_search(json_report, self.project, process.returncode)
        return Row(name, variant, outcome_of(variant, search), search, cpu_seconds, _describe(search, junit_report))


def _describe(search: Search, junit_report: Path) -> str:
    """Return the first failure of each cause, or else the first line of pytest's message."""
    headlines = {}
    for failure in search.failures:
        headlines.setdefault(failure.cause, failure.headline)
    if headlines:
        return "; ".join(f"{cause}: {headline}" for cause, headline in headlines.items())
    if not junit_report.exists():
        return f"pytest exited with {search.exit_status}"
    results = ET.parse(junit_report).iterfind(".//testcase/*[@message]")  # noqa: S314  # pytest has just written it
    messages = "".join(result.attrib["message"] for result in results)
    return messages.partition("\n")[0]


def _totals(variant: Variant, rows: Sequence[Row]) -> str:
    counts = Counter(row.outcome for row in rows)
    outcomes = ", ".join(f"{counts[outcome]} {outcome}" for outcome in Outcome if counts[outcome])
    trials = sum(row.search.trials_run for row in rows)
    cpu_seconds = sum(row.cpu_seconds for row in rows)
    return f"{variant}s: {outcomes}; {trials} trials, {cpu_seconds:.0f} CPU seconds"


def _say(line: str) -> None:
    sys.stdout.write(f"{line.rstrip()}\n")
    sys.stdout.flush()


def _parse_arguments(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"only these (all): {', '.join(NAMES)}")
    parser.add_argument("--observe", action="store_true", help="also compare the state outside the database")
    parser.add_argument("--audit", action="store_true", help="make the application write audit rows")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--bugs", dest="only", action="store_const", const=Variant.BUG, help="run only the bugs")
    only.add_argument("--twins", dest="only", action="store_const", const=Variant.TWIN, help="run only the twins")
    parser.add_argument("--seed", type=int, default=1, help="the seed of Hypothesis (1)")
    parser.add_argument("--require", type=int, default=0, metavar="N", help="fail if fewer than N bugs are found")
    options = parser.parse_args(arguments)
    for name in options.names:
        if name not in NAMES:
            parser.error(f"{name}: no such bug. Choose from {', '.join(NAMES)}")
    return options


def main(arguments: Sequence[str]) -> int:
    """Print a row for each case and the totals, and return the exit status."""
    options = _parse_arguments(arguments)
    variants = [options.only] if options.only else list(Variant)
    # A name that ran twice would replay its known failure in place of a search.
    names = list(dict.fromkeys(options.names or NAMES))
    variables = {
        "TEXTBOOK_OBSERVE": "on" if options.observe else "off",
        "TEXTBOOK_AUDIT": "on" if options.audit else "off",
    }
    runner = Runner(options.seed, variables)
    _say(f"pytest's output: {runner.folder}")
    _say(f"failure reports: {runner.project / '.simharness' / 'failures'}")
    _say(_COLUMNS.format("name", "variant", "outcome", "trials", "CPU s", "detail"))

    rows = []
    for variant in variants:
        for name in names:
            row = runner.run_case(name, variant)
            _say(str(row))
            rows.append(row)
    for variant in variants:
        _say(_totals(variant, [row for row in rows if row.variant is variant]))

    counts = Counter(row.outcome for row in rows)
    if counts[Outcome.FOUND] < options.require:
        _say(f"--require: found {counts[Outcome.FOUND]} bugs, but {options.require} are required")
        return 1
    return 1 if any(counts[outcome] for outcome in _UNACCEPTABLE) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
