"""The pytest setup shared by all of this repository's tests.

It registers the simharness plugin if the package is not installed, refuses to test another copy of
the package, selects a fast Hypothesis profile, and keeps the tests of third-party software out of
ordinary runs.
"""

import os
import shlex
from pathlib import Path

import pytest
from hypothesis import settings

import simharness
from simharness.pytest_plugin import plugin, session_state
from simharness.search.options import register_profiles

_CLONE = Path(__file__).resolve().parent
_REAL_SYSTEMS = _CLONE / "properties" / "real"
"""The tests of third-party software. Each subfolder is a separate project with its own dependencies."""

register_profiles()
# CI always draws the same examples, so that an unlucky new example cannot fail an unrelated change.
_SAME_EXAMPLES = {"derandomize": True, "database": None} if os.environ.get("CI") else {}
# Hypothesis turns `print_blob` on in CI. Turn it off, because a test gets a blob only if its own
# setting differs from the profile's.
settings.register_profile(
    "sim-fast", settings.get_profile("sim-dev"), max_examples=30, print_blob=False, **_SAME_EXAMPLES
)
# Use few examples by default. `--sim-profile` overrides this in `pytest_configure`.
settings.load_profile("sim-fast")


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the repository's options, and register the plugin unless its entry point has already done so."""
    parser.addoption(
        "--require-browser", action="store_true", help="fail, not skip, where there is no Chromium to test with"
    )
    if not pluginmanager.has_plugin("simharness"):
        pluginmanager.register(plugin, "simharness")
        session_state.add_options(parser, ["--bug"])  # no other conftest.py here wants that name


@pytest.hookimpl(trylast=True)  # Run after the plugin has validated the profile name.
def pytest_configure(config: pytest.Config) -> None:
    """Check which package is under test, and apply `--sim-profile` to plain `@given` tests too."""
    _refuse_other_copy()
    profile = session_state.option(config, "--sim-profile")
    if profile is not None:
        settings.load_profile(f"sim-{profile}")


def _refuse_other_copy() -> None:
    """Exit if `simharness` comes from outside this clone, because the tests would then ignore every edit here."""
    package = Path(simharness.__file__).resolve().parent
    if package != _CLONE / "simharness":
        pytest.exit(
            f"simharness was imported from {package}, so these tests would ignore your edits in {_CLONE}. "
            f"Activate the environment of this clone, or run: pip install -e {shlex.quote(str(_CLONE))}",
            returncode=2,
        )


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Skip the real systems. Naming one on the command line still works, because pytest then bypasses this hook."""
    if collection_path.resolve().parent == _REAL_SYSTEMS:
        return True
    return None  # False would overrule the other plugins.


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say how to run the real systems' tests, if they were left out."""
    # Look at the arguments rather than the collection, because pytest-xdist's controller collects nothing.
    requested_paths = [config.invocation_params.dir.joinpath(argument).resolve() for argument in config.args]
    if _REAL_SYSTEMS.is_dir() and any(_REAL_SYSTEMS.is_relative_to(path) for path in requested_paths):
        terminalreporter.line("The tests of real systems did not run. To run them: python -m properties.real")
