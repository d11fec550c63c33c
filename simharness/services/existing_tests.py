"""Run an ordinary pytest test in the simulator, for `pytest --simulate`.

The pytest plugin calls `search_existing` for each selected test. The test becomes a service test
whose peer runs a nested pytest session, and that session decides whether it passes. The first
example has no faults. Later examples inject *stalls*, which delay a thread or task at one line in
order to expose races.

A test that hangs, exits or aborts the run even without faults is reported as not simulated rather
than as failed.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final

import pytest
from hypothesis import strategies as st
from msgspec import structs

from simharness.processes.executable.tracer_process import tracer
from simharness.processes.shared.program_events import EXECUTABLE_KIND, PROGRAM_KIND, is_verdict, program_output
from simharness.processes.shared.service_events import TEST_REJECTED, TEST_RETURNED, Rejection
from simharness.report.failure_text import fail_test_with
from simharness.search.draws.numbers import seeds
from simharness.search.loop import Searchable
from simharness.search.runner import search
from simharness.search.settings import OwnSettings
from simharness.search.unshared_imports import with_own_imports
from simharness.services.known_failure_update import update_for_test
from simharness.services.run_events import EventsByKind
from simharness.services.runtime import Runtime
from simharness.services.scenarios import peers_of_pytest, services_of
from simharness.services.search import SearchableService
from simharness.services.shared.service_table import TEST_ARGUMENT, PytestDecl, ServiceTestDecl
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.run import Run
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl, Scenario, faults_of
from simharness.support.errors import UnavailableError
from simharness.support.units import NS_PER_S

DEFAULT_EXAMPLES: Final = 30
"""Kept low because a suite has hundreds of tests, each much smaller than a system of services."""
_LOOPBACK_LINK: Final = LinkPolicy(latency_ns=25_000)
"""Tests expect their servers on the same machine."""


class CannotSimulate(pytest.skip.Exception):  # type: ignore[misc, name-defined]  # as a skip, it ends a search at once
    """The test neither passes nor fails in the simulator. The plugin reports it as not simulated."""


@dataclass(frozen=True, kw_only=True)
class ExistingTest:
    """A test that the outer pytest session has collected."""

    name: str
    """The part of the node id that follows the file name."""
    session: PytestDecl
    """How to start the nested pytest session."""
    system: ServiceSystem
    root: str
    """The directory against which the services' relative paths are resolved."""
    max_stall_ns: int


def search_existing(test: ExistingTest, on_unexpected_pass: Callable[[str], object]) -> None:
    """Run a test without faults, then with stalls.

    If the test passes despite an `xfail` marker, `on_unexpected_pass` gets the marker's reason.

    Raises:
        PropertyFailedError: If an example fails.
        CannotSimulate: If the test has no verdict without faults.
    """
    __tracebackhide__ = True

    def check(run: Run, events: EventsByKind) -> EventsByKind:
        if not faults_of(run.scenario) and (reason := _why_no_verdict(run)):
            raise CannotSimulate(reason)
        for event in events[TEST_REJECTED]:
            if Rejection(event["cause"]) is Rejection.NOT_RUN:
                raise CannotSimulate(event["reason"])
        for event in events[TEST_RETURNED]:
            if "xfail" in event:
                on_unexpected_pass(event["xfail"])
        if faults_of(run.scenario):
            rejections = [_reinterpret_under_stalls(event) for event in events[TEST_REJECTED]]
            return defaultdict(list, {**events, TEST_REJECTED: rejections})
        return events

    fail_test_with(search(_make_searchable(test, check)))


def _reinterpret_under_stalls(rejection: Mapping[str, Any]) -> Mapping[str, Any]:
    """Adjust the event of a skip or xfail that occurred only because of stalls."""
    if Rejection(rejection["cause"]) is Rejection.SKIP:
        # Discard only this example. Skipping the whole test would hide failures in later examples.
        return {**rejection, "cause": Rejection.ASSUME.value}
    return {**rejection, "reason": f"{rejection['reason']} (only under stalls; --runxfail shows the failure)".lstrip()}


def _why_no_verdict(run: Run) -> str | None:
    """Describe the abort, hang, exit or service failure that kept pytest from a verdict, if any."""
    if run.abort is not None:
        return str(run.abort)
    events = (record.event for record in run.records if isinstance(record, EventRecord))
    first_failure = next((event for event in events if event["kind"] == PROGRAM_FAILED), None)
    if first_failure is None or is_verdict(first_failure):
        return None
    return program_output(first_failure)


def _scenario_name(test_name: str) -> str:
    """Turn a name such as `TestCart::test_add[2]` into `test_add`."""
    function_name = test_name.partition("[")[0].rpartition("::")[2]
    sanitized = "".join(char if char.isascii() and char.isalnum() else "_" for char in function_name)
    return sanitized or "test"


@cache
def _choose_runtime() -> Runtime:
    """Use traced executables if this machine supports them, and Python programs otherwise."""
    try:
        tracer()
    except UnavailableError as error:
        return Runtime(PROGRAM_KIND, str(error))
    return Runtime(EXECUTABLE_KIND, "an existing test may start processes")


def _make_searchable(test: ExistingTest, check: Callable[[Run, EventsByKind], EventsByKind]) -> Searchable:
    runtime = _choose_runtime()
    name = _scenario_name(test.name)
    declared = ServiceTestDecl(
        arguments={TEST_ARGUMENT: repr(test.name)},
        max_stall_ns=test.max_stall_ns,
        services=services_of(test.system),
        pytest=test.session,
    )
    # With a fixed seed, all tests in a file start up identically and can share one snapshot.
    base = Scenario(
        name=name,
        seed=0,
        duration_ns=test.system.timeout_seconds * NS_PER_S,
        default_link=_LOOPBACK_LINK,
        peers=peers_of_pytest(test.system, test.root, runtime),
        meshes=(MeshDecl(),),
        test=declared,
    )

    def with_seed(seed: int) -> Scenario:
        return structs.replace(base, peers=with_own_imports(base.peers), test=structs.replace(declared, seed=seed))

    scenarios = st.builds(with_seed, seeds())
    return SearchableService(
        name=name,
        settings=OwnSettings(values={"max_examples": DEFAULT_EXAMPLES}),
        runtime=str(runtime),
        update_saved=partial(update_for_test, scenarios, {}),
        function=name,
        system=test.system,
        scenarios=scenarios,
        kind=runtime.kind,
        check=check,
        needs_effect=False,  # a test with one thread has one schedule
        has_arguments=False,
        only_stalls=True,
        is_existing_test=True,
        start=test.session,
        variant=str(test.max_stall_ns),  # a failure under long stalls says nothing about a session with short stalls
        compares_processes=False,  # it would take longer than the search
    )
