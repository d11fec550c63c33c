"""A project that has nothing to do with simharness. Its tests pass as long as no plugin interferes with them."""

from pathlib import Path

FILES = {
    "pytest.ini": """
[pytest]
markers = scenarios: tests of login scenarios
filterwarnings = error
""",
    "conftest.py": """
import pytest
from hypothesis import settings

settings.register_profile("project", max_examples=7, print_blob=True)
settings.load_profile("project")

def pytest_addoption(parser):
    parser.addoption("--scenarios", default="all")
    parser.addoption("--sim-profile", type=int, default=3, help="a name that simharness uses too")

@pytest.fixture
def scenario(request):
    return request.config.getoption("--sim-profile")
""",
    "tests/scenarios/login.toml": 'user = "bob"\n',
    "tests/test_plain.py": """
import multiprocessing, signal, sys, time, unittest, warnings
import pytest
from hypothesis import given, settings, strategies as st

class Lazy:
    def __getattr__(self, name):
        raise RuntimeError("used outside of a request")

lazy = Lazy()

def test_nothing_is_loaded():
    package = sys.modules.get("simharness")  # no branch, so that coverage is the same without the plugin
    [getattr(package, name) for name in dir(package)]  # as freezegun does with each module
    loaded = {name for name in sys.modules if name.startswith("simharness")}
    plugin = "simharness.pytest_plugin"
    bytecode = {plugin + ".current_bytecode", "simharness.support", "simharness.support.stale_bytecode"}
    services = "simharness.services.pytest_plugin"
    extension = {"simharness.support.own_package", "simharness.services", services, services + ".plugin", services + ".settings"}
    loaded -= bytecode | extension
    assert loaded <= {"simharness", plugin, plugin + ".plain_imports", plugin + ".plugin", plugin + ".session_state"}

def test_a_forked_process_is_terminated():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    child.start()
    child.terminate()
    child.join()
    assert child.exitcode == -signal.SIGTERM

def test_own_option(scenario, pytestconfig):
    assert (scenario, pytestconfig.getoption("--scenarios")) == (3, "all")

@given(st.integers())
def test_own_hypothesis_settings(number):
    assert settings.get_current_profile_name() == "project"
    now = settings()
    assert (now.max_examples, now.print_blob, now.report_multiple_bugs) == (7, True, True)
    assert now.database is not None

class TestOldStyle(unittest.TestCase):
    machine = "an attribute of this project"

    def test_it(self):
        self.assertEqual(self.machine[:2], "an")

@pytest.mark.scenarios
@pytest.mark.parametrize("scenario", ["login", "logout"])
def test_scenario(scenario):
    assert scenario.startswith("log")

@pytest.mark.xfail(strict=True)
def test_a_warning_is_an_error():
    warnings.warn("old", DeprecationWarning)
""",
}


def write(place: Path) -> Path:
    """Write the project and return its directory."""
    for name, text in FILES.items():
        file = place / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return place
