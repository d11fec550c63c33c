"""The pytest hooks of service tests and of `--simulate`.

The core's plugin registers this module in every project. So it must be quick to import, and leave other tests alone.
"""

import sys
from collections.abc import Generator
from typing import Any, Final

import pytest

from simharness.pytest_plugin.plugin import SESSION_HOOKS, load_session_hooks, report_unavailable
from simharness.pytest_plugin.session_state import CHECKS_BYTECODE, IS_SEARCH, OPTION_CHANGES, option, parse_count
from simharness.services.pytest_plugin.settings import ENV_INI, SERVICES_INI, is_service_test, service_test_of

_MASKS_IDS: Final = pytest.StashKey[bool]()
OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "--simulate": {"action": "store_true", "help": "run the selected tests in the simulator, under many schedules"},
    "--sim-stall-ms": {"metavar": "N", "type": parse_count, "help": "maximum stall under --simulate (default: 20)"},
    "--sim-accept": {"action": "store_true", "help": "run all trials, and add each finding to the accepted findings"},
}
"""The command-line options, each with its keyword arguments for `addoption`. The core's plugin adds them."""

_INNER_SESSION_MODULE: Final = "simharness.services.guest.inner_session"
_IGNORE_ASYNCIO_WARNING: Final = "ignore:The test .* is marked with '@pytest.mark.asyncio' but:pytest.PytestWarning"
"""pytest-asyncio sees only the synchronous wrapper of an async service test, and warns about its
marker. The marker is harmless, since the event loop runs in the test's peer."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the configuration options."""
    parser.addini(ENV_INI, "environment variables under --simulate: NAME, or NAME=value", "linelist", [])
    parser.addini(
        SERVICES_INI, "servers on localhost under --simulate: presets, or module:name of a service", "args", []
    )


@pytest.hookimpl(wrapper=True)  # before the core's plugin
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, None, None]:
    """In a peer, leave stale bytecode to the runtime."""
    early_config.stash[CHECKS_BYTECODE] = _INNER_SESSION_MODULE not in sys.modules
    return (yield)


@pytest.hookimpl(tryfirst=True)  # before the core's plugin reads the options
def pytest_configure(config: pytest.Config) -> None:
    """Validate our options, and pass on what they mean for a search."""
    changes: dict[str, Any] = {}
    stall_ms = option(config, "--sim-stall-ms")
    if option(config, "--simulate"):
        from simharness.services.pytest_plugin.inner_options import inner_arguments  # noqa: PLC0415  # slow to import

        stall_words = [f"--sim-stall-ms={stall_ms}"] if stall_ms else []
        changes["plugin_words"] = ("--simulate", *stall_words, *inner_arguments(config))
    elif stall_ms:
        raise pytest.UsageError("--sim-stall-ms: applies only to --simulate; add that")
    if option(config, "--sim-accept"):  # the file should get all findings, not only the first
        changes |= {"accept": True, "all_faults": True, "keep_going": True}
    config.stash[OPTION_CHANGES] = changes
    config.pluginmanager.register(_Loader(config), "simharness-services-loader")


class _Loader:
    """Registers the rest of this plugin as soon as the core has loaded its session hooks."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def pytest_plugin_registered(self, plugin_name: str, manager: pytest.PytestPluginManager) -> None:
        if plugin_name != SESSION_HOOKS:
            return
        from simharness.services.pytest_plugin import simulate, teardown_checks  # noqa: PLC0415  # slow to import

        manager.register(teardown_checks.TeardownChecks(), "simharness-teardown-checks")
        if option(self._config, "--simulate"):
            manager.register(simulate.Simulate(self._config), "simharness-simulate")


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, obj: object) -> None:
    """Validate a service test."""
    service_test = service_test_of(obj)
    if service_test is not None:
        service_test.bound_name()  # raises if the simulated process could not find the test by name
        service_test.take_decorators(obj)
        load_session_hooks(collector.config)


@pytest.hookimpl(wrapper=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> Generator[None, None, None]:
    """Tell `pytest_make_parametrize_id` whether it names the cases of a service test. Other tests keep their ids."""
    metafunc.config.stash[_MASKS_IDS] = service_test_of(metafunc.function) is not None
    try:
        return (yield)
    finally:
        metafunc.config.stash[_MASKS_IDS] = False


def pytest_make_parametrize_id(config: pytest.Config, val: object) -> str | None:
    """Keep a secret out of the id of a service test, which also names its files."""
    if not (config.stash.get(_MASKS_IDS, False) and isinstance(val, str | bytes | int)):
        return None
    from simharness.pytest_plugin.masked_reports import masked_id  # noqa: PLC0415  # slow to import

    return masked_id(val.decode(errors="replace") if isinstance(val, bytes) else str(val))


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark a service test as a search."""
    if is_service_test(item):
        item.stash[IS_SEARCH] = True
        item.add_marker(pytest.mark.filterwarnings(_IGNORE_ASYNCIO_WARNING))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Treat a service test that skips inside the simulation, usually through `importorskip`, as one that lacks a package."""
    report = yield
    error = None if call.excinfo is None else call.excinfo.value
    if call.when == "call" and is_service_test(item) and isinstance(error, pytest.skip.Exception):
        report_unavailable(item, report, error)
    return report
