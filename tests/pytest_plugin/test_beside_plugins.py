"""Each way to write a test gives the same verdict, and the same run, beside the most used plugins of pytest.

`PYTHON_WITH_PLUGINS` names the interpreter of an environment with the extra `plugins`. `.ci/nightly packages` makes one.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree as ET

import pytest

from simharness.extension import UnavailableError
from tests.pytest_plugin.test_plugin import HEADER, SCENARIO
from tests.stateful.running import REPO

pytestmark = pytest.mark.slow

_SOURCE = Path(__file__).parent / "every_way"
_TESTS = 16
_ACTIVE = (
    *("--cov=.", "--timeout=600", "--disable-socket", "--ds=site_settings", "-o", "env=FROM_PLUGIN=1"),
    *(
        "--html=report.html",
        "--json-report",
        "--instafail",
        "-W",
        "error",
        "-o",
        "asyncio_default_fixture_loop_scope=function",
    ),
)
"""Switches on the plugins that do nothing by default."""
_DJANGO_LINE = 'django_settings = "site_settings"\n'
"""A saved file records `--ds`, so that it replays without pytest-django."""
_FROZEN_CLOCK = """
import pytest

@pytest.fixture(autouse=True)
def frozen_clock({0}):
    {0}.move_to("2001-02-03")
"""


class Result(NamedTuple):
    outcomes: dict[str, str]
    """The outcome of each test."""
    failures: list[tuple[str, str]]
    """The scenario file and the digest of the events of each failure. The file names the runtime."""
    output: str


def run(python: str, folder: Path, *options: str, conftest: str = "") -> Result:
    shutil.copy(_SOURCE / "greeter.py", folder)
    shutil.copy(_SOURCE / "ways.py", folder / "test_ways.py")
    files = {
        "pytest.ini": "[pytest]\nmarkers =\n  asyncio\n  anyio\n",
        "conftest.py": conftest,
        "site_settings.py": "",
        "passes.toml": HEADER.format("pass-now") + SCENARIO.format(1000),
        "fails.toml": HEADER.format("pass-now") + SCENARIO.format(1),
    }
    for name, text in files.items():
        folder.joinpath(name).write_text(text, "utf-8")
    env = {key: value for key, value in os.environ.items() if not key.startswith(("PYTEST", "HYPOTHESIS", "CI"))}
    env |= {"PYTHONPATH": str(REPO), "PYTHONHASHSEED": "0"}  # then fewer new processes repeat an example
    command = (python, "-m", "pytest", "--hypothesis-seed=0", "--junitxml=junit.xml", *options)
    tests = ("test_ways.py", "passes.toml", "fails.toml")
    done = subprocess.run((*command, *tests), cwd=folder, env=env, capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, output
    outcomes = {
        f"{case.get('classname')} {case.get('name')}": " ".join(
            item.tag for item in case if item.tag in {"failure", "error", "skipped"}
        )
        for case in ET.parse(folder / "junit.xml").iter("testcase")  # noqa: S314  # pytest wrote it
    }
    # The names of the folders are not compared, because each has a hash of the file with its Django line.
    failures = sorted(
        (file.read_text("utf-8").replace(_DJANGO_LINE, ""), _digest(file.parent))
        for file in folder.glob(".simharness/failures/*/scenario.toml")
    )
    return Result(outcomes, failures, output)


def _digest(failure: Path) -> str:
    (manifest,) = failure.rglob("manifest.json")
    return json.loads(manifest.read_bytes())["events_ndjson_sha256"]


@pytest.fixture(scope="module")
def python_with_plugins() -> str:
    if "PYTHON_WITH_PLUGINS" not in os.environ:
        raise UnavailableError("set PYTHON_WITH_PLUGINS to the interpreter of an environment with the extra `plugins`")
    return os.environ["PYTHON_WITH_PLUGINS"]


@pytest.fixture(scope="module")
def alone(python_with_plugins: str, tmp_path_factory: pytest.TempPathFactory) -> Result:
    """The result in this environment, where the plugins are not installed."""
    result = run(sys.executable, tmp_path_factory.mktemp("alone"))
    assert len(result.outcomes) == _TESTS, result.output
    wanted = {name: "failure" if "fails" in name.lower() else "" for name in result.outcomes}
    assert result.outcomes == wanted, result.output
    return result


@pytest.mark.parametrize(
    ("options", "clock"),
    [
        (("--asyncio-mode=auto", "--force-sugar"), "freezer"),
        (("--asyncio-mode=strict", "-n", "2"), "time_machine"),
    ],
    ids=["one process", "xdist"],
)
def test_plugins_change_no_verdict_and_no_run(python_with_plugins, alone, tmp_path, options, clock):
    result = run(python_with_plugins, tmp_path, *_ACTIVE, *options, conftest=_FROZEN_CLOCK.format(clock))
    assert result.outcomes == alone.outcomes, result.output
    assert result.failures == alone.failures, result.output


def test_time_limits_and_reruns_work_beside_plugins(python_with_plugins, tmp_path):
    """With a frozen clock the search would never end."""
    options = *_ACTIVE, "-k", "Bare", "--sim-seconds=1", "--reruns=1"
    result = run(python_with_plugins, tmp_path, *options, conftest=_FROZEN_CLOCK.format("freezer"))
    assert result.outcomes == {"test_ways.BarePasses runTest": "", "test_ways.BareFails runTest": "failure"}, (
        result.output
    )
    assert "1 rerun" in result.output


def test_plugins_write_their_reports_only_outside_the_peer_of_an_existing_test(python_with_plugins, tmp_path):
    tmp_path.joinpath("test_plain.py").write_text("def test_plain(): pass")
    tmp_path.joinpath("pytest.ini").write_text(
        "[pytest]\naddopts = --html=r.html --json-report --cov --store-durations"
    )
    command = (python_with_plugins, "-m", "pytest", "--simulate", "--sim-examples=1")
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    assert tmp_path.joinpath(".report.json").exists()
