"""Makes the pytest plugin known in a checkout that is not installed, and sets what every test of the project runs under."""

import os
from pathlib import Path

import pytest
from hypothesis import settings

from simharness.properties import session_options
from simharness.pytest_plugin import plugin, session_state

_REAL = Path(__file__).resolve().parent / "properties" / "real"
"""The properties of other people's packages. Each needs certain versions, so most would only be skipped."""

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


def _leaves_out_real(config: pytest.Config) -> bool:
    """Tell whether the command line names a folder above `properties/real`, but neither that folder nor anything in it."""
    named = [config.invocation_params.dir.joinpath(word.partition("::")[0]).resolve() for word in config.args]
    is_asked_for = any(path.is_relative_to(_REAL) for path in named)
    return not is_asked_for and _REAL.is_dir() and any(path in _REAL.parents for path in named)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Collect the properties of other people's packages only when they are asked for."""
    return True if collection_path.resolve() == _REAL and _leaves_out_real(config) else None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say how to ask for them. The arguments decide, because the controller of pytest-xdist collects nothing."""
    if _leaves_out_real(config):
        terminalreporter.line("Properties of other people's packages did not run. To run them: pytest properties/real")
