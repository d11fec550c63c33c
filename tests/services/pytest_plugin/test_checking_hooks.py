"""A hook of the project cannot see what a service test does in its peer, so one that checks is refused."""

from pathlib import Path

import pytest

from tests.stateful.running import run_pytest

TEST = """
import simharness as sim

@sim.test(sim.system())
def test_{}():
    pass
"""
HOOK = """
import pytest

PROBLEMS = []

def blame(report):
    {}

@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if PROBLEMS:
        blame(report)
    return report
"""
BODIES = {"sets": "report.outcome = 'failed'", "asserts": "assert not PROBLEMS", "prints": "print(report.outcome)"}


@pytest.mark.slow
def test_only_a_hook_that_can_fail_a_test_is_refused(tmp_path: Path) -> None:
    for name, body in BODIES.items():
        (folder := tmp_path / name).mkdir()
        (folder / "conftest.py").write_text(HOOK.format(body))
        (folder / f"test_{name}.py").write_text(TEST.format(name))
    output = run_pytest(tmp_path, "-q", "--sim-examples=1").stdout
    refused = [name for name in BODIES if f"checks tests ({tmp_path / name}/conftest.py:7)" in output]
    assert refused == ["sets", "asserts"], output
