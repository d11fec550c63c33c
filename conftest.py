"""Makes the pytest plugin known in a checkout that is not installed, and sets what every test of the project runs under."""

import os
from pathlib import Path

import pytest
from hypothesis import settings

from simharness.pytest_plugin import plugin, session_state
from simharness.search import session_options

_REAL = Path(__file__).resolve().parent / "properties" / "real"
"""The tests of other people's software. Each folder is a project of its own, which needs other packages."""

session_options.register_profiles()
_SAME_EXAMPLES = {"derandomize": True, "database": None} if os.environ.get("CI") else {}
"""A change is judged by what it changes, not by new examples."""
# In CI, Hypothesis prints blobs by default. A test that asks for one would then not differ from its profile, and get none.
settings.register_profile(
    "sim-fast", settings.get_profile("sim-dev"), max_examples=30, print_blob=False, **_SAME_EXAMPLES
)
settings.load_profile(
    "sim-fast"
)  # the fast lane; `--sim-profile` gives tests with `@given` their full number of examples


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add our own options; register the plugin under its installed name, unless the installation has done so."""
    parser.addoption(
        "--require-browser", action="store_true", help="fail, not skip, where there is no Chromium to test with"
    )
    if not pluginmanager.has_plugin("simharness"):
        pluginmanager.register(plugin, "simharness")
        session_state.add_options(parser, ["--bug"])  # no other conftest.py here wants that name


@pytest.hookimpl(trylast=True)  # after the plugin has checked the name
def pytest_configure(config: pytest.Config) -> None:
    """Let `--sim-profile` also hold for tests with `@given`."""
    profile = session_state.option(config, "--sim-profile")
    if profile is not None:
        settings.load_profile(f"sim-{profile}")


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Leave out the folders of real systems. pytest does not ask about a path that the command line names."""
    return True if collection_path.resolve().parent == _REAL else None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say how to run them. The arguments decide, because the controller of pytest-xdist collects nothing."""
    named = [config.invocation_params.dir.joinpath(word).resolve() for word in config.args]
    if _REAL.is_dir() and any(_REAL.is_relative_to(path) for path in named):
        terminalreporter.line("The tests of real systems did not run. To run them: python -m properties.real")
