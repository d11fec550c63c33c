"""Runs tests of redis-py against a real Redis, once outside the simulator and once inside, and compares the outcomes.

`python -m tests.benchmarks.redis_suite [FILE...]` takes the tests from the source distribution of redis-py. Inside, the server and
pytest are two peers of the kind `executable`. The exit status is 1 if an outcome differs, or if no test passes.
"""

import argparse
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from tests.processes.executable.support import python, run

VERSION: Final = "8.2.1"
FILES: Final = (
    "commands",
    "pipeline",
    "scripting",
    "lock",
    "pubsub",
    "monitor",
    "encoding",
    "function",
    "connection_pool",
)
_SERVER: Final = ("redis-server", "--protected-mode", "no", "--save", "", "--enable-debug-command", "yes")
_OUTCOME: Final = re.compile(r"^(PASSED|FAILED|ERROR|XFAIL|XPASS) (tests/.*?)(?: - .*)?$")


def download(root: Path) -> Path:
    """Return the unpacked source distribution below `root`."""
    source = root.absolute() / f"redis-{VERSION}"
    if not source.exists():
        options = ["--quiet", "--no-deps", "--no-binary", "redis", "--dest", str(root), f"redis=={VERSION}"]
        subprocess.run([sys.executable, "-m", "pip", "download", *options], check=True)
        with tarfile.open(f"{source}.tar.gz") as archive:
            archive.extractall(root, filter="data")
    return source


def _pytest(source: Path, names: Sequence[str], address: str) -> list[str]:
    """Return the arguments of Python. Tests for modules and clusters need other servers."""
    options = [
        "-q",
        "-rA",
        "--tb=no",
        "--capture=sys",
        "--assert=plain",
        "-p",
        "no:cacheprovider",
        "-o",
        "log_cli=false",
    ]
    selection = ["-m", "not onlycluster and not redismod and not ssl", f"--redis-url=redis://{address}/0"]
    return ["-m", "pytest", *options, *selection, *[f"{source}/tests/test_{name}.py" for name in names]]


def _environment(source: Path) -> dict[str, str]:
    return {"PYTHONPATH": str(source), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONHASHSEED": "0"}


def _outcomes(lines: Iterable[str]) -> dict[str, str]:
    relative = [re.sub(r" \S*/tests/", " tests/", line, count=1) for line in lines]
    return {match[2]: match[1] for line in relative if (match := _OUTCOME.match(line))}


def outside(source: Path, names: Sequence[str]) -> dict[str, str]:
    """Return the outcome of each test that is not skipped, with a real server on the loopback interface."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [*_SERVER, "--bind", "127.0.0.1", "--port", str(port)]
    with (
        tempfile.TemporaryDirectory() as home,
        subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            while subprocess.run(["redis-cli", "-p", str(port), "ping"], capture_output=True, check=False).returncode:
                assert server.poll() is None
                time.sleep(0.1)
            command = [sys.executable, *_pytest(source, names, f"127.0.0.1:{port}")]
            done = subprocess.run(
                command, cwd=home, env=_environment(source), capture_output=True, text=True, check=False
            )
        finally:
            server.kill()
    return _outcomes(done.stdout.splitlines())


def inside(source: Path, names: Sequence[str]) -> dict[str, str]:
    """Return the same from a simulation."""
    client = python(
        *_pytest(source, names, "redis:6379"), env=_environment(source), turn_seconds=600, max_busy_calls=10**9
    )
    ran = run({"redis": {"command": list(_SERVER)}, "client": client}, seconds=60 + 30 * len(names))
    outcomes = _outcomes(ran.printed("client"))
    if not outcomes:
        sys.stdout.write("\n".join([*ran.printed("client")[-30:], *ran.failures(), ""]))
    return outcomes


def main() -> int:
    """Print the outcomes that differ and the totals, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=FILES, metavar="FILE", help="`lock` for tests/test_lock.py")
    parser.add_argument("--packages", type=Path, default=".venv-ci/public", help="where the sources go")
    options = parser.parse_args()
    source = download(options.packages)
    real, simulated = outside(source, options.names), inside(source, options.names)
    different = [test for test in real | simulated if real.get(test) != simulated.get(test)]
    for test in different:
        sys.stdout.write(f"{test}: {real.get(test)} outside, {simulated.get(test)} inside\n")
    for where, outcomes in (("outside", real), ("inside", simulated)):
        sys.stdout.write(f"{where}: {dict(Counter(outcomes.values()))}\n")
    return int(bool(different) or "PASSED" not in real.values())


if __name__ == "__main__":
    sys.exit(main())
