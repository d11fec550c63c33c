"""A test that a runner calls. Neither the runner nor pytest has stall points."""

import asyncio
import time
from pathlib import Path

import _pytest
import pytest

from simharness.processes.guest import stall_points
from tests.processes.apps import excluded_runner


def _test():
    with pytest.raises(ValueError, match="literal"):
        int("x")


async def _async_test():
    await asyncio.sleep(0.001)


def main():
    """Run a function and a coroutine, from the time 1 s on."""
    stall_points.exclude([excluded_runner.__file__, Path(_pytest.__file__).parent])
    time.sleep(1)
    excluded_runner.call(_test)
    excluded_runner.run_in_loop(_async_test())
