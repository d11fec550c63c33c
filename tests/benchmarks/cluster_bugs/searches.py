"""Run pytest on one test of a cluster, in an empty directory, and count the CPU time of all its processes."""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from tests.benchmarks.cluster_bugs.bugs import Version, copy_project
from tests.benchmarks.measuring import cpu_clock

_POLL_SECONDS: Final = 0.5


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `search` reads."""
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--python", default=sys.executable, help="a Python with another version of simharness")
    parser.add_argument("--pytest", action="append", default=[], metavar="OPTION", help="as in --pytest=--sim-jobs=2")
    parser.add_argument("--keep", type=Path, metavar="DIRECTORY", help="copy the files of each search to this place")


class Search:
    """A running pytest session. Call `wait_for`, and then `finish`."""

    def __init__(self, folder: Path, process: subprocess.Popen[bytes], cpu_seconds: Callable[[], float]) -> None:
        self.folder = folder
        self.cpu_seconds = cpu_seconds
        self._process = process

    def failures(self) -> list[Path]:
        """Return the folders of the failures so far."""
        return sorted(report.parent for report in self.folder.glob(".simharness/failures/*/report.md"))

    def wait_for(self, condition: Callable[[], object], cpu_minutes: float) -> None:
        """Wait until the condition holds, the CPU time is spent, or the session ends."""
        while self._process.poll() is None and not condition() and self.cpu_seconds() < cpu_minutes * 60:
            time.sleep(_POLL_SECONDS)

    def finish(self) -> dict[str, Any]:
        """End the session, and return its entry of `--sim-json`."""
        self._process.terminate()  # a background job may ignore SIGINT
        self._process.wait()
        file = self.folder / "result.json"
        results = json.loads(file.read_text())["searches"] if file.exists() else []
        if not results:
            sys.exit(f"{self.folder.joinpath('output').read_text()}\npytest wrote no result")
        return results[0]


@contextmanager
def search(
    name: str, project: Path, version: Version, arguments: Sequence[str], options: argparse.Namespace
) -> Iterator[Search]:
    """Start pytest on one core, in a copy of the folder `project`."""
    environment = version.install()
    command = [options.python, "-m", "pytest", "-p", "no:cacheprovider", "--sim-jobs=1", "--sim-json=result.json"]
    with tempfile.TemporaryDirectory() as directory, Path(directory, "output").open("w") as output:
        folder = Path(directory)
        copy_project(project, folder)
        process = subprocess.Popen(
            [*command, *arguments, *options.pytest], cwd=folder, env=environment, stdout=output, stderr=output
        )
        with process, cpu_clock(process.pid) as clock:
            try:
                yield Search(folder, process, clock)
            finally:
                process.terminate()
        if options.keep:
            shutil.copytree(folder, options.keep / name, dirs_exist_ok=True)
