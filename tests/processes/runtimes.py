"""Runs a function of tests/processes/apps in either runtime."""

import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

from tests.processes.executable.support import run
from tests.processes.running import Ran

Run: TypeAlias = Callable[..., Ran]


def run_as_executable(
    entry: str, *, peers: Sequence[str] = ("a",), args: Sequence[str] = (), mutations: Any = (), **config: Any
) -> Ran:
    """Do what `running.run` does, with a Python command on each peer."""
    module, _, name = entry.partition(":")
    code = f"from tests.processes.apps import {module}, call_entry; call_entry.call({module}.{name})"
    return run(
        {peer: {"command": [sys.executable, "-c", code, *args], **config} for peer in peers}, mutations=mutations
    )
