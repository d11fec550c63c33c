"""Add and remove the settings that start the test runner in the *test peer*, which runs a service test's function.

They name internal modules, so a scenario file leaves them out and stays valid when a module moves. A `Scenario` in memory has
them: reading a file adds them, and writing a file removes them.
"""

from collections.abc import Mapping
from typing import Any, Final

from simharness.processes.shared.program_events import PROCESS_KINDS, PROGRAM_KIND
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.shared.service_table import INNER_SESSION
from simharness.simulator.plugins.registry import driver_plugins

COMMAND_SETTINGS: Final = ("command", "entry", "args")
"""The settings that say what an executable or a program runs."""
_RUNNER: Final = "simharness.services.guest.runner"
_RUNNER_IMPORTS: Final = (
    "_pytest.assertion.rewrite",
    "simharness.search.draws._hypothesis",
    "simharness.services.guest.world",
)
"""Modules for the *template*, the process that imports code once so that peers can be forked from it.

A template does not follow the imports of an installed program, so `preload` has to list them.
"""


def check_block_reference() -> str:
    """Return the hook `check_block`: the `module:Class` of a `CheckBlock`, or "" if no plugin has one.

    The class belongs in the test peer, so only that process loads it.
    """
    return driver_plugins()[-1].hooks.get("check_block", "")


def is_test_peer(peer_id: str, kind: str) -> bool:
    """Tell whether a peer of a service test is the one that runs the test."""
    return peer_id == TEST_PEER and kind in PROCESS_KINDS


def with_runner(config: Mapping[str, Any], kind: str, test_module: str) -> dict[str, Any]:
    """Add the runner to the test peer's `kind_config`. `test_module` is empty for an existing test."""
    # The runner does not read this argument. It tells the template which packages to import ahead.
    arguments = [test_module] if test_module else []
    settings = dict(config)
    if kind == PROGRAM_KIND:
        settings["entry"] = _RUNNER
        settings["args"] = arguments
    else:
        settings["command"] = ["python", "-m", _RUNNER, *arguments]
    user_preload = config.get("preload", [])
    if isinstance(user_preload, list | tuple):  # the host kind reports any other type
        settings["preload"] = [*_runner_preload(test_module), *user_preload]
    return settings


def without_runner(config: Mapping[str, Any], test_module: str) -> dict[str, Any]:
    """Undo `with_runner`."""
    settings = {key: value for key, value in config.items() if key not in COMMAND_SETTINGS}
    settings["preload"] = config["preload"][len(_runner_preload(test_module)) :]
    return settings


def _runner_preload(test_module: str) -> tuple[str, ...]:
    module = check_block_reference().partition(":")[0] if test_module else INNER_SESSION
    return (*_RUNNER_IMPORTS, module) if module else _RUNNER_IMPORTS
