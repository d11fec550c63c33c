"""The cost of an example of a real system. It needs PostgreSQL, Redis, etcd, and `deployments/requirements.txt`.

`python -m tests.benchmarks.snapshots WHAT [SYSTEM...] [--examples N] [--old PYTHON]`, where `WHAT` is one of:

- `cost`: CPU seconds of a search on one core, of one example, and of the same workload without the simulator;
- `replay`: CPU seconds of the first verdict with a cached `setup`, of a report, and of a replay after an edit, also under `watch`;
- `cores`: examples a second on two cores against one, and the same ratio for a busy loop;
- `digests`: each example also runs cold. It exits with 1 if two runs differ;
- `growth`: processes, descriptors, memory and disk usage during a long search. It exits with 1 if the search fails.

`--old` is the Python of an environment that has an older commit installed from its checkout. `cost` and `replay` measure it too.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any, Final

from pytest import ExitCode  # noqa: PT013

from simharness.search.failures import NOT_IN_A_RUN
from simharness.search.options import DEFAULT_MAX_EXAMPLES
from tests.benchmarks.shop import SHOP, say
from tests.benchmarks.timed_search import family_clock

_HERE: Final = Path(__file__).parent
_MUGS: Final = {"product": "mug", "quantity": 2}
SYSTEMS: Final[dict[str, dict[str, Any] | None]] = {
    "shop": {"orders": [_MUGS, {"product": "tea", "quantity": 1}, _MUGS]},
    "procrastinate": {"locks": ["a", "b", None]},
    "pgqueuer": None,
    "dbos": {"orders": 2},
    "django_celery": {"count": 3},
    "patroni": {},
}
"""Each with typical arguments, for the run without the simulator. None if the test reads events, and so needs the simulator."""


def folder_of(system: str) -> Path:
    others = {SHOP.name: SHOP, "pgqueuer": _HERE.parents[1] / "properties" / "real" / "pgqueuer"}
    return others.get(system, _HERE / "deployments" / system)


def first_test(project: Path) -> str:
    """Return the id of the test that is measured."""
    module = min(project.glob("test_*.py"))
    return module.name + "::" + re.findall(r"def (test_\w+)", module.read_text())[0]


@contextmanager
def copy_of(system: str, python: str = sys.executable) -> Iterator[Path]:
    """Yield a new project with a system. The shop is that of the checkout that a Python has installed."""
    source = folder_of(system)
    if system == SHOP.name:
        package = subprocess.check_output(
            [python, "-P", "-c", "import simharness; print(simharness.__file__)"], text=True
        )
        source = Path(package.strip()).parents[1] / "examples" / system
    with tempfile.TemporaryDirectory() as directory:
        yield shutil.copytree(source, Path(directory, system), ignore=shutil.ignore_patterns(".*", "__pycache__"))


def search(project: Path, python: str, examples: int, *options: str, cores: int = 1) -> dict[str, Any]:
    """Run pytest on some cores, and return what `timed_search` has measured, with the output."""
    result, allowed = project.parent / "result.json", sorted(os.sched_getaffinity(0))[:cores]
    words = [str(result), "--hypothesis-seed=1", f"--sim-examples={examples}", "--sim-shrink-seconds=1", *options]
    command = ["taskset", "-c", ",".join(map(str, allowed)), python, str(_HERE / "timed_search.py"), *words]
    with tempfile.TemporaryDirectory() as scratch:  # so that its size is that of this search alone
        env = os.environ | {"TMPDIR": scratch}
        output = subprocess.check_output(command, cwd=project, env=env, stderr=subprocess.STDOUT, text=True)
    return json.loads(result.read_text()) | {"output": output}


def without_simulator(system: str) -> dict[str, float]:
    folder = folder_of(system)
    command = [sys.executable, "-m", "tests.benchmarks.without_simulator", str(folder), json.dumps(SYSTEMS[system])]
    return json.loads(subprocess.check_output(command, cwd=_HERE.parents[1]))


def cost(system: str, pythons: dict[str, str], examples: int) -> None:
    """The mean includes later starts, reports and second runs. The first example has no fault, and includes `setup`."""
    real_s = None if SYSTEMS[system] is None else without_simulator(system)["workload_s"]
    for name, python in pythons.items():
        with copy_of(system, python) as project:
            result = search(project, python, examples, first_test(project), "--sim-keep-going")
        ends = [example["processor_s"] for example in result["examples"]]
        costs = [later - earlier for earlier, later in pairwise(ends)]
        if not costs:
            sys.exit(result["output"])
        mean_s = sum(costs) / (len(costs) + len({number for number, _ in result["failures"]}))
        ratio = f"the mean is {mean_s / real_s:.1f} times the real workload ({real_s:.2f} s); " if real_s else ""
        say(
            f"{system}, {name}: the search {result['processor_s']:.0f} s; first example {ends[0]:.1f} s; "
            f"the others: mean {mean_s:.2f} s, median {median(costs):.2f} s; "
            f"{ratio}{len(result['failures'])} failures; pytest exits with {result['status']}"
        )


def replay(system: str, pythons: dict[str, str], _examples: int) -> None:
    """The test gets a last line that always fails, so that both commits report and replay the same example."""
    for name, python in pythons.items():
        with copy_of(system, python) as project:
            test = first_test(project)
            first, cached = (search(project, python, 1, test)["examples"][0]["processor_s"] for _ in range(2))
            module = project / test.partition("::")[0]
            function = r"(?s)def test_.*?\n(?=\n\n|\Z)"
            module.write_text(re.sub(function, r"\g<0>    assert not world\n", module.read_text(), count=1))
            report_s = search(project, python, 1, test)["reports_s"][0]
            _edit(module)
            result = search(project, python, 1, test)
            assert result["status"] == ExitCode.TESTS_FAILED, result["output"]
            watched = _watched_round(module, python, test)
        say(
            f"{system}, {name}: first verdict {first:.1f} s, with a cached setup {cached:.1f} s; report {report_s:.2f} s; "
            f"replay {result['processor_s']:.1f} s; under watch, verdict {watched[0]:.1f} s and report {watched[-1]:.1f} s"
        )


def _edit(module: Path) -> None:
    file = next(module.parent.glob("*/api.py"), module)
    file.write_text(f"{file.read_text()}\nEDITED = True\n")


def _watched_round(module: Path, python: str, test: str) -> list[float]:
    """Return the CPU time from an edit until each result of `watch`."""
    clock, command = family_clock(), [python, "-m", "simharness", "watch", test, "--json"]
    with subprocess.Popen(command, cwd=module.parent, stdout=subprocess.PIPE) as watch:

        def results() -> Iterator[float]:
            began, target = clock(), None
            while target != test:
                target = json.loads(watch.stdout.readline()).get("target", test)  # version 0.2 has only one result
                yield clock() - began

        try:
            list(results())
            _edit(module)
            return list(results())
        finally:
            watch.terminate()


def cores(system: str, _pythons: dict[str, str], examples: int) -> None:
    """Real time of the whole search, so the machine must be idle. `setup` has run before."""
    with copy_of(system) as project:
        search(project, sys.executable, 1, first_test(project))
        one, two = (
            search(project, sys.executable, examples, first_test(project), "--sim-keep-going", cores=count)["real_s"]
            for count in (1, 2)
        )
    say(
        f"{system}: {examples / one:.2f} examples a second on one core, {examples / two:.2f} on two: {one / two:.2f} times; "
        f"a busy loop: {2 * _busy_seconds(1) / _busy_seconds(2):.2f} times"
    )


def _busy_seconds(processes: int) -> float:
    began = time.monotonic()
    for loop in [subprocess.Popen([sys.executable, "-c", "sum(range(10**8))"]) for _ in range(processes)]:
        loop.wait()
    return time.monotonic() - began


def digests(system: str, _pythons: dict[str, str], examples: int) -> None:
    with copy_of(system) as project:
        result = search(
            project,
            sys.executable,
            examples,
            first_test(project),
            "--sim-keep-going",
            "--sim-check-determinism",
            cores=os.cpu_count() or 1,
        )
    count = len(result["examples"]) + len({number for number, _ in result["failures"]})
    say(f"{result['output']}\n{system}: {count} examples, as user {os.getuid()}")
    if count < examples or any(kind in NOT_IN_A_RUN for _, kind in result["failures"]):
        sys.exit(1)


def growth(system: str, _pythons: dict[str, str], examples: int) -> None:
    with copy_of(system) as project:
        result = search(
            project, sys.executable, examples, first_test(project), "--sim-keep-going", cores=os.cpu_count() or 1
        )
    for number, example in enumerate(result["examples"], 1):
        if "processes" in example:
            say(
                f"{system}, example {number}: {example['processes']} processes, {example['descriptors']} descriptors, "
                f"{example['memory_kib'] >> 10} MiB of memory, {example['disk_kib'] >> 10} MiB on disk"
            )
    if result["status"] or not any("processes" in example for example in result["examples"]):
        sys.exit(f"{result['output']}\n{system}: the search failed, or ended before the first measurement")


def main(arguments: Sequence[str]) -> None:
    measurements = {function.__name__: function for function in (cost, replay, cores, digests, growth)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=measurements)
    parser.add_argument("systems", nargs="*", default=SYSTEMS, metavar="SYSTEM", help=", ".join(SYSTEMS))
    parser.add_argument("--examples", type=int, default=DEFAULT_MAX_EXAMPLES)
    parser.add_argument("--old", metavar="PYTHON")
    options = parser.parse_args(arguments)
    pythons = ({"old": options.old} if options.old else {}) | {"new": sys.executable}
    for system in options.systems:
        measurements[options.what](system, pythons, options.examples)


if __name__ == "__main__":
    main(sys.argv[1:])
