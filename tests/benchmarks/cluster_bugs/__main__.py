"""How soon a search finds public bugs of replicated systems, and how far it shrinks them.

`python -m tests.benchmarks.cluster_bugs [--seeds N...] BUG...` prints a row for each bug and seed. A bug is a folder such as
`known/sentinel`, or a whole group:

- `known`: the bugs that we knew when we chose the weights of the nemesis;
- `tuning`: bugs that may be used to improve the search;
- `sealed`: bugs that measure it. Their figures lose their meaning once the search is tuned on them.

A search goes on after a failure with another symptom. Its CPU time covers all processes until the bug's report is saved.
With `--shrink`, it then shrinks that failure. The exit code is 1 if no seed finds one of the `known` bugs.
"""

import argparse
import math
import re
import sys
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path
from typing import Final, NamedTuple

from simharness.search.shrink.passes import faults_with_ends
from simharness.services.reach import drawn_settings_of
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.simulator.scenario_files.loader import load
from tests.benchmarks.cluster_bugs.bugs import GROUPS, HERE, bug_folders, read_bug
from tests.benchmarks.cluster_bugs.searches import add_options, search

_MANY_EXAMPLES: Final = 100_000
_MAX_HEADLINE: Final = 120


class Result(NamedTuple):
    is_found: bool
    description: str


def search_for(folder: Path, seed: int, options: argparse.Namespace) -> Result:
    """Run one search for a bug."""
    bug = read_bug(folder)
    version = bug.fixed if options.fixed else bug.buggy
    if version is None:
        return Result(is_found=False, description="no fixed version installs")
    test = HERE / "project" / bug.test if bug.test else folder / "test_bug.py"
    words = [test.name, f"--hypothesis-seed={seed}", f"--sim-examples={_MANY_EXAMPLES}"]
    words += ["--sim-keep-going", "-pshrinks_one_bug" if options.shrink else "--sim-shrink-seconds=0"]
    with search(f"{folder.name}-{seed}", test.parent, version, words, options) as running:
        running.folder.joinpath("pattern").write_text(bug.pattern)
        shrunk = running.folder / "shrunk"

        def hits() -> list[Path]:
            return [failure for failure in running.failures() if re.search(bug.pattern, _report_of(failure))]

        running.wait_for(hits, options.cpu_minutes)
        seconds = running.cpu_seconds()
        is_found = bool(hits())
        if is_found and options.shrink:
            running.wait_for(shrunk.exists, math.inf)
        result = running.finish()
        description = f"{'found' if is_found else 'missed'} in {result['examples']} examples, {seconds:.0f} CPU s"
        if shrunk.exists():
            description += f"; shrunk to {_faults_of(shrunk)} in {running.cpu_seconds() - seconds:.0f} CPU s"
        headlines = [failure["headline"][:_MAX_HEADLINE] for failure in result["failures"]]
        return Result(is_found, "\n    ".join([description, *headlines]))


def _report_of(failure: Path) -> str:
    try:
        return failure.joinpath("report.md").read_text()
    except FileNotFoundError:  # the search has just withdrawn a duplicate
        return ""


def _faults_of(file: Path) -> str:
    with chdir(file.parent):  # the file's paths are relative to the directory of its search
        scenario = load(str(file), Kinds()).scenario
    faults = [mutation_of(faults_of(scenario)[indices[0]]) for indices in faults_with_ends(scenario)]
    names = [getattr(fault, "name", fault.kind) for fault in faults if not fault.is_end(scenario)]
    return ", ".join([*(names or ["no fault"]), *drawn_settings_of(scenario)])


def _folders(name: str) -> list[Path]:
    folders = bug_folders(name) if name in GROUPS else [HERE / name]
    if not all(folder.joinpath("bug.toml").exists() for folder in folders):
        raise argparse.ArgumentTypeError(f"{name} is neither a group nor the folder of a bug")
    return folders


def main(arguments: Sequence[str]) -> int:
    """Print a row for each search, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.cluster_bugs", description=__doc__)
    parser.add_argument("bugs", nargs="+", type=_folders, metavar="BUG")
    parser.add_argument("--cpu-minutes", type=float, default=10, help="the limit of each search, without shrinking")
    parser.add_argument("--shrink", action="store_true")
    parser.add_argument("--fixed", action="store_true", help="search the fixed version, as a control")
    add_options(parser)
    options = parser.parse_args(arguments)
    has_missed = False
    for folder in [folder for folders in options.bugs for folder in folders]:
        is_found = False
        for seed in options.seeds:
            result = search_for(folder, seed, options)
            sys.stdout.write(f"{folder.relative_to(HERE)}, seed {seed}: {result.description}\n")
            sys.stdout.flush()
            is_found |= result.is_found
        has_missed |= folder.parent.name == "known" and not (is_found or options.fixed)
    return 1 if has_missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
