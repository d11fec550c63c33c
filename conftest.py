"""Makes the pytest plugin known in a checkout that is not installed, and sets what every test of the project runs under."""

import os
import re
import sys
from collections.abc import Generator
from typing import TypeVar

import pytest
from hypothesis import settings

from simharness.properties import profiles
from simharness.pytest_plugin import plugin, session_state

Report = TypeVar("Report", pytest.CollectReport, pytest.TestReport)

profiles.register()
_SAME_EXAMPLES = {"derandomize": True, "database": None} if os.environ.get("CI") else {}
"""A change is judged by what it changes, not by new examples."""
settings.register_profile("fast", settings.get_profile("sim-dev"), max_examples=30, **_SAME_EXAMPLES)
settings.load_profile("fast")  # the fast lane; `--sim-profile` gives tests with `@given` their full number of examples


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add our own option; register the plugin under its installed name, unless the installation has done so."""
    parser.addoption(
        "--require-browser", action="store_true", help="fail, not skip, where there is no Chromium to test with"
    )
    parser.addoption(
        "--without", metavar="SYSTEM", help="skip the tests that need simharness/systems/SYSTEM, which is not there"
    )
    if not pluginmanager.has_plugin("simharness"):
        pluginmanager.register(plugin, "simharness")
        session_state.add_options(parser)


@pytest.hookimpl(trylast=True)  # after the plugin has checked the name
def pytest_configure(config: pytest.Config) -> None:
    """Let `--sim-profile` also hold for tests with `@given`. Apply `--without`."""
    if config.getoption("--without"):
        config.pluginmanager.register(WithoutSystem(config.getoption("--without")))
    profile = session_state.option(config, "--sim-profile")
    if profile is not None:
        settings.load_profile(f"sim-{profile}")


class WithoutSystem:
    """Skips the tests that fail after they asked for a deleted system: by an import, by its path, or in another process."""

    def __init__(self, system: str) -> None:
        self._system, self._asked = system, False
        sys.meta_path.append(self)

    def find_spec(self, name: str, *_: object) -> None:
        """Note an import that no other finder could serve."""
        self._asked |= name.endswith(f".systems.{self._system}")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        """Skip a file."""
        return self._skipped((yield))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Skip a test."""
        return self._skipped((yield))

    def _skipped(self, report: Report) -> Report:
        asked, self._asked = self._asked, False
        named = rf"systems[./]{self._system}\b"
        if report.failed and (asked or re.search(named, report.longreprtext + report.capstdout + report.capstderr)):
            report.outcome, report.longrepr = "skipped", (report.nodeid, 0, f"Skipped: needs {self._system}")
        return report
