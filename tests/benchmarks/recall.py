"""How soon a search finds the confirmed bugs of `properties/real`.

Several bugs can fail one assertion. So an example is a hit only if it has the failure of the bug's saved file, and no longer has it
with the bug's `fix.patch`. The bugs of one test share a search, which ends when all are hit. The exit code is 1 if a search cannot
run; a missed bug is not an error.
"""

import argparse
import ast
import json
import math
import os
import shutil
import subprocess
import sys
import tomllib
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from statistics import median_low
from typing import Literal, NamedTuple

import msgspec

from properties.real.entries import ROOT, Entry, read_entries
from properties.real.environments import ENVIRONMENTS, CommandFailedError, Environment, environment
from simharness.search.scenario_header import header_of
from tests.benchmarks.measuring import cpu_clock

WORKER = Path(__file__).with_name("recall_worker.py")
USUAL_LIMITS = (10, 30, 100)
End = Literal["hit", "missed", "CPU cap", "error"]


class Search(NamedTuple):
    entry: Entry
    test: str
    parameters: tuple[tuple[str, str], ...]
    """The values of `parametrize`, as Python literals."""


class Bug(NamedTuple):
    name: str
    failure: str
    patch: Path | None


class Run(msgspec.Struct):
    outcome: str
    failure: str = ""
    file: str = ""
    cpu_seconds: float = 0
    """Of its worker so far."""


class Result(NamedTuple):
    """The state of a search when it hit a bug or gave up."""

    bug: str
    end: End
    examples: int
    cpu_seconds: float
    patched_cpu_seconds: float
    symptom_only: bool
    unconfirmed: list[int]
    """The examples with the symptom that the patch did not fix."""
    failures: dict[str, int]

    def __str__(self) -> str:
        notes = ["symptom only"] * self.symptom_only
        notes += [f"not fixed by the patch: {self.unconfirmed}"] if self.unconfirmed else []
        return f"{self.bug:42} {self.end:8}{self.examples:4} examples {self.cpu_seconds:6.1f} CPU s  {'; '.join(notes)}"


def confirmed_bugs() -> Iterator[tuple[Search, Bug]]:
    """Yield each finding that a script confirms, with the test of its saved file. Consistency checks have no fault list."""
    for entry in [entry for entry in read_entries().values() if not entry.blind]:
        for script in entry.files("confirm.py"):
            file, patch = script.with_name("scenario.toml"), script.with_name("fix.patch")
            text = file.read_text("utf-8")
            test = tomllib.loads(text).get("test")
            if test is None:  # a property has no fault list either
                continue
            module, name = test["function"].split(":")
            (function,) = [function for function in entry.test_functions() if function.name == name]
            has_parameters = any("mark.parametrize" in ast.unparse(node) for node in function.decorator_list)
            search = Search(entry, f"{module}.py::{name}", tuple(test["arguments"].items()) if has_parameters else ())
            failure = header_of(text, file=str(file)).failure
            yield search, Bug(f"{entry.name}/{file.parent.name}", failure, patch if patch.exists() else None)


def copy_environment(source: Environment, directory: Path, checkout: Path, patch: Path | None) -> Environment:
    """Return a copy that imports simharness from a checkout. Its packages are hard links, which `patch` replaces."""
    copy = Environment(directory)
    shutil.rmtree(directory, ignore_errors=True)
    directory.parent.mkdir(parents=True, exist_ok=True)
    can_link = source.directory.stat().st_dev == directory.parent.stat().st_dev

    def copy_file(old: str, new: str) -> None:
        is_package = Path(old).is_relative_to(source.packages) and not old.endswith(".pth")
        (os.link if can_link and is_package else shutil.copy2)(old, new)

    shutil.copytree(source.directory, directory, symlinks=True, copy_function=copy_file)
    for script in directory.glob("bin/*"):
        if script.is_file() and not script.is_symlink() and (text := script.read_bytes()).startswith(b"#!"):
            script.write_bytes(text.replace(bytes(source.directory), bytes(directory)))
    paths = copy.packages / "simharness.pth"
    shared, _ = paths.read_text("utf-8").splitlines()
    paths.write_text(f"{checkout}\n{shared}\n", "utf-8")
    if patch:
        copy.run("patch", "patch", "--force", "--strip=1", f"--input={patch}", cwd=copy.packages)
    return copy


@contextmanager
def start_worker(packages: Environment, folder: Path, *arguments: str | Path) -> Iterator[Iterator[Run]]:
    """Give the runs of a worker. It is idle between them, so it runs no example in vain."""
    variables = os.environ | {"PATH": f"{packages.directory / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    variables.pop("PYTHONPATH", None)  # it could name another checkout
    command, pipe = ["python", "-P", str(WORKER), *map(str, arguments)], subprocess.PIPE
    with (
        subprocess.Popen(command, cwd=folder, env=variables, stdin=pipe, stdout=pipe) as worker,
        cpu_clock(worker.pid) as clock,
    ):

        def next_run() -> Run | None:
            assert worker.stdin
            assert worker.stdout
            os.write(worker.stdin.fileno(), b"\n")
            if line := worker.stdout.readline():
                return Run(**json.loads(line), cpu_seconds=clock())
            if code := worker.wait():
                raise CommandFailedError(f"{arguments[0]} {arguments[1]}: exit code {code}")
            return None

        yield iter(next_run, None)


def find_hits(
    bugs: Sequence[Bug], runs: Iterable[Run], run_patched: Callable[[Bug, Run], Run], examples: int, cpu_cap: float
) -> Iterator[Result]:
    """Yield the result of each bug as soon as it is known."""
    left: dict[Bug, list[int]] = {bug: [] for bug in bugs}
    number, seconds, patched_seconds, failures = 0, 0.0, 0.0, Counter[str]()

    def finish(bug: Bug, end: End) -> Result:
        return Result(bug.name, end, number, seconds, patched_seconds, not bug.patch, left.pop(bug), dict(failures))

    end: End = "missed"
    try:
        for number, run in enumerate(runs, 1):
            seconds = run.cpu_seconds
            failures.update([run.failure] if run.failure else [])
            for bug in [bug for bug in left if bug.failure == run.failure]:
                if bug.patch:
                    patched = run_patched(bug, run)
                    patched_seconds += patched.cpu_seconds
                    if patched.failure == bug.failure or patched.outcome not in ("Pass", "Fail"):
                        left[bug].append(number)
                        continue
                yield finish(bug, "hit")
            if not left or number >= examples:
                break
            if seconds + patched_seconds >= cpu_cap:
                end = "CPU cap"
                break
    except (CommandFailedError, BrokenPipeError) as error:
        sys.stderr.write(f"{error}\n")
        end = "error"
    if number == 0:
        sys.stderr.write("the search has run no example\n")
        end = "error"
    yield from [finish(bug, end) for bug in list(left)]


def measure(search: Search, bugs: Sequence[Bug], options: argparse.Namespace) -> Iterator[Result]:
    entry, ready = search.entry, options.environments
    source = Environment(ready / entry.name) if ready else environment(entry.name, entry.dependencies)
    # Programs can see their paths, so a repeated measurement gets the same ones.
    key = zlib.crc32(f"{options.checkout} {options.seed} {search.test} {search.parameters}".encode())
    scratch = ENVIRONMENTS / f"recall-{key:08x}"

    @cache
    def packages(patch: Path | None) -> Environment:
        number = [None, *(bug.patch for bug in bugs)].index(patch)
        return copy_environment(source, scratch / str(number), options.checkout, patch)

    def run_patched(bug: Bug, run: Run) -> Run:
        file = scratch / "scenario.toml"
        file.write_text(run.file, "utf-8")
        with start_worker(packages(bug.patch), entry.folder, "replay", file) as replayed:
            return next(replayed)

    arguments = search.test, str(options.seed), json.dumps(search.parameters), str(options.examples)
    try:
        with start_worker(packages(None), entry.folder, "search", *arguments) as runs:
            yield from find_hits(bugs, runs, run_patched, options.examples * options.searches, options.cpu_cap)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def totals(results: Sequence[Result], limits: Sequence[int] = USUAL_LIMITS) -> Iterator[str]:
    """Yield the number of hits within each limit on the examples, and the cost of the median bug."""
    for limit in limits:
        hits = [result for result in results if result.end == "hit" and result.examples <= limit]
        stopped = sum(result.end != "hit" and result.examples < limit for result in results)
        notes = f"{sum(hit.symptom_only for hit in hits)} by symptom only; {stopped} not searched that far"
        yield f"within {limit} examples: {len(hits)} of {len(results)} ({notes})"
    # The median of the hits alone would reward a search that misses the hard bugs.
    median = median_low(result.cpu_seconds if result.end == "hit" else math.inf for result in results)
    yield f"CPU seconds to the median bug: {f'{median:.1f}' if math.isfinite(median) else 'unknown'}"


def report(file: Path, names: set[str], limits: Sequence[int]) -> Iterator[str]:
    """Yield the latest results of these bugs in a file, with totals for each checkout and seed."""
    groups: defaultdict[str, dict[str, Result]] = defaultdict(dict)
    for row in map(json.loads, file.read_text("utf-8").splitlines()):
        title = f"{row.pop('checkout')}, seed {row.pop('seed')}"
        if row["bug"] in names:
            groups[title][row["bug"]] = Result(**row)
    for title, results in groups.items():
        yield from (title, *map(str, results.values()), *totals([*results.values()], limits), "")


def main(arguments: Sequence[str]) -> int:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.recall", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="SYSTEM[/FINDING]", help="default: all")
    add("--seed", type=int, default=1)
    add("--examples", type=int, default=100, help="the length of a search")
    add("--searches", type=int, default=1, help="the maximum for each test; each search resumes the one before")
    add("--cpu-cap", type=float, default=math.inf, metavar="SECONDS", help="for each test, with its patched runs")
    add("--checkout", type=path, default=ROOT, help="the simharness to measure; the tests are always those here")
    add("--environments", type=path, metavar="DIR", help="the .venv-real of another checkout, which is only read")
    add("--out", type=path, default=ROOT / ".simharness/recall.jsonl", help="results are appended to this file")
    add("--report", action="store_true", help="run nothing, and print the results in that file")
    options = parser.parse_args(arguments)
    known = list(confirmed_bugs())
    if unknown := {*options.names} - {name for search, bug in known for name in (search.entry.name, bug.name)}:
        parser.error(f"{min(unknown)} is unknown; choose from {', '.join(bug.name for _, bug in known)}")
    searches: defaultdict[Search, list[Bug]] = defaultdict(list)
    for search, bug in known:
        if not options.names or {search.entry.name, bug.name} & {*options.names}:
            searches[search].append(bug)
    needed = [options.out if options.report else options.checkout / "simharness"]
    needed += [options.environments / search.entry.name for search in searches if options.environments]
    if missing := [file for file in needed if not file.exists()]:
        parser.error(f"{missing[0]} does not exist")
    search_ends = [number * options.examples for number in range(1, options.searches + 1)]
    limits = search_ends if options.searches > 1 else USUAL_LIMITS
    if options.report:
        names = {bug.name for bugs in searches.values() for bug in bugs}
        sys.stdout.write("\n".join(report(options.out, names, limits)))
        return 0
    with cpu_clock(os.getpid()) as clock:
        if math.isnan(clock()) and options.cpu_cap < math.inf:
            parser.error("--cpu-cap: cannot measure CPU time; set kernel.perf_event_paranoid to 2")
    options.out.parent.mkdir(parents=True, exist_ok=True)
    results, measurement = [], {"checkout": str(options.checkout), "seed": options.seed}
    for search, bugs in searches.items():
        for result in measure(search, bugs, options):
            with options.out.open("a") as file:
                file.write(f"{json.dumps(measurement | result._asdict())}\n")
            sys.stdout.write(f"{result}\n")
            sys.stdout.flush()
            results.append(result)
    sys.stdout.writelines(f"{line}\n" for line in totals(results, limits))
    return int(any(result.end == "error" for result in results))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
