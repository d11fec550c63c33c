"""Make `pytest examples` run each example as a single test.

Every example is a standalone project with its own `pyproject.toml`, so its tests run in a separate
pytest process, in the example's directory.
"""

import subprocess
import sys
import tomllib

import pytest

from simharness.simulator.scenario_files.requirements import unmet_requirements


class Example(pytest.Directory):
    """Collects an example's directory as one test, which is skipped if a dependency is missing."""

    def collect(self):
        item = pytest.Function.from_parent(self, name="pytest", callobj=self.run_tests)
        project = tomllib.loads(self.path.joinpath("pyproject.toml").read_text("utf-8")).get("project", {})
        if reason := unmet_requirements(project.get("dependencies", ())):
            item.add_marker(pytest.mark.skipif(condition=True, reason=f"examples/{self.name} {reason}"))
        yield item

    def run_tests(self):
        command = [sys.executable, "-P", "-m", "pytest", "-q", "-rs", "--color=no"]
        result = subprocess.run(command, cwd=self.path, capture_output=True, text=True, check=False)  # noqa: S603
        if result.returncode:
            pytest.fail(result.stdout + result.stderr, pytrace=False)
        if skips := [line for line in result.stdout.splitlines() if line.startswith("SKIPPED")]:
            pytest.skip(f"examples/{self.name}: {skips[0]}")


def pytest_collect_directory(path, parent):
    return Example.from_parent(parent, path=path) if path.joinpath("pyproject.toml").exists() else None
