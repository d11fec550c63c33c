"""Fixtures for the tests of programs."""

import pytest

from simharness.processes.program.template_process import TemplateKey, warm_template
from simharness.support.errors import UnavailableError
from tests.processes import running
from tests.processes.executable.support import what_is_missing
from tests.processes.runtimes import Run, run_as_executable


@pytest.fixture
def monitored() -> None:
    """Skip the test if this kernel cannot pass system calls to the engine."""
    if not warm_template(TemplateKey((), (), (), (), ())).monitor.is_active:
        pytest.skip("needs the notifications of seccomp")


@pytest.fixture(params=["program", pytest.param("executable", marks=pytest.mark.slow)])
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a function of tests/processes/apps. A test with this fixture runs once in each runtime, and expects one result."""
    if request.param == "program":
        return running.run
    if reason := what_is_missing((), ()):
        raise UnavailableError(reason)
    return run_as_executable
