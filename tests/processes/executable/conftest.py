"""Each test of this folder needs the tracer. One with the marker `needs` also needs servers or packages."""

import pytest

from simharness.extension import UnavailableError
from tests.processes.executable.support import what_is_missing


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that cannot run here, or fail it under `--sim-no-skip`."""
    needs = [mark.args for mark in item.iter_markers("needs")]
    programs, packages = (tuple(name for need in needs for name in need[index]) for index in (0, 1))
    if reason := what_is_missing(programs, packages):
        raise UnavailableError(reason)
