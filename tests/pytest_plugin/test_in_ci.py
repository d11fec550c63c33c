"""What a CI system needs: JUnit reports that name scenario files, and known failures that move between checkouts."""

import shutil
import subprocess
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests.stateful.running import project, run_pytest

pytestmark = pytest.mark.slow

_PROPERTY = """
from hypothesis import Phase, settings
from hypothesis.stateful import rule
import simharness as sim

@settings(phases=[Phase.reuse, Phase.generate])
class Steps(sim.SimulationMachine):
    scenarios, faults = sim.meshes("echo", peers=2), sim.faults(sim.fault.Restart)
    max_duration_ms = 500

    @rule()
    def step(self):
        assert open("state").read() == "fixed"
"""
_SERVICE = """
from urllib.request import urlopen
from hypothesis import Phase, settings
import simharness as sim

@settings(phases=[Phase.reuse, Phase.generate])
@sim.test(sim.system(web=sim.service("python -m web", ready=8000)))
def test_status(world):
    assert urlopen("http://web:8000/").status == 201
"""
_WEB = """
from http.server import HTTPServer, BaseHTTPRequestHandler

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

if __name__ == "__main__":
    HTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""


def checkout(place: Path) -> Path:
    """Write a project with a passing test, and a property and a service test that fail."""
    project(place, web=_WEB).joinpath("state").write_text("broken")
    project(place / "tests", test_a="def test_passes(): pass", test_steps=_PROPERTY, test_web=_SERVICE)
    place.joinpath("tests/pytest.ini").unlink()
    place.joinpath("scenarios").mkdir()
    place.joinpath("pytest.ini").write_text("[pytest]\nsimharness_scenarios = scenarios\npythonpath = .\n")
    return place


def in_ci(place: Path, *options: str) -> subprocess.CompletedProcess[str]:
    return run_pytest(
        place, "-qrN", "--junitxml=report.xml", "-ojunit_logging=system-out", *options, env={"CI": "true"}
    )


def named_files(place: Path) -> list[str | None]:
    """Return the file that the report names for each test, in order. Both forms agree, and the file exists."""
    files = []
    for case in ET.parse(place / "report.xml").iter("testcase"):  # noqa: S314  # our own file
        named = [item.attrib["value"] for item in case.iterfind("*/property[@name='simharness_scenario']")]
        attached = [line for line in case.findtext("system-out", "").splitlines() if "ATTACHMENT" in line]
        assert attached == [f"[[ATTACHMENT|{file}]]" for file in named]
        assert len(named) == len(case.findall("failure"))
        assert all(place.joinpath(file).is_file() and not Path(file).is_absolute() for file in named)
        files.append(named[0] if named else None)
    return files


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A checkout after its first session, which had a worker of pytest-xdist."""
    place = checkout(tmp_path_factory.mktemp("first"))
    done = in_ci(place, "-n1", "--sim-profile=nightly")
    assert ("2 failed, 1 passed" in done.stdout, "ATTACHMENT" in done.stdout) == (True, False), done.stdout
    return place


def test_a_report_names_the_file_of_each_failure(first: Path) -> None:
    passed, steps, web = named_files(first)
    assert (passed, "Steps" in str(steps), "test_status" in str(web)) == (None, True, True)


def test_known_failures_run_first_in_another_checkout(first: Path, tmp_path: Path) -> None:
    """Only their directory is restored. The seed and the profile are others."""
    second = checkout(tmp_path / "elsewhere")
    shutil.copytree(first / ".simharness/known", second / ".simharness/known")
    text = in_ci(second, "--sim-profile=ci").stdout
    assert text.count("To forget it, remove .simharness/known/") == 2, text
    passed, steps, web = named_files(first)
    steps_again, web_again, passed_again = named_files(second)
    assert (steps_again, passed_again) == (steps, passed)
    # The replay of a service test adds the assertion `test_applies`, so its folder has another hash.
    assert str(web_again).rpartition("-")[0] == str(web).rpartition("-")[0]


def test_a_copied_file_is_a_regression_test(first: Path, tmp_path: Path) -> None:
    """It runs without its test, in another checkout. After the fix it fails, and the report names it."""
    second = checkout(tmp_path / "elsewhere")
    for name, file in zip(("steps", "web"), named_files(first)[1:], strict=True):
        shutil.copy(first / str(file), second / f"scenarios/{name}.toml")
    text = in_ci(second, "scenarios").stdout
    assert "2 xfailed" in text, text
    second.joinpath("state").write_text("fixed")
    second.joinpath("web.py").write_text(_WEB.replace("200", "201"))
    text = in_ci(second, "scenarios").stdout
    assert text.count("\nexpected: fail-until-fix; no verdict is Fail") == 2, text
    assert named_files(second) == ["scenarios/steps.toml", "scenarios/web.toml"]
