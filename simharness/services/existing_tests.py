"""Turns an existing test of pytest into a service test without a `World` (ruling SV18). Its peer runs pytest."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final

import pytest
from hypothesis import strategies as st
from msgspec import structs

from simharness.processes.executable.tracer_process import tracer
from simharness.search.draws.numbers import seeds
from simharness.search.loop import Searchable
from simharness.search.runner import search
from simharness.search.settings import OwnSettings
from simharness.services.known_failure_update import update_for_test
from simharness.services.runtime import Runtime
from simharness.services.scenarios import peers_of_pytest, services_of
from simharness.services.search import EventsByKind, SearchableService
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.process_formats.program_events import (
    EXECUTABLE_KIND,
    PROGRAM_FAILED,
    PROGRAM_KIND,
    is_verdict,
    program_output,
)
from simharness.simulator.process_formats.service_test import (
    TEST_ARGUMENT,
    TEST_REJECTED,
    TEST_RETURNED,
    PytestDecl,
    Rejection,
    ServiceTestDecl,
)
from simharness.simulator.run import Run
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl, Scenario, faults_of
from simharness.support.errors import UnavailableError
from simharness.support.units import NS_PER_S

DEFAULT_EXAMPLES: Final = 30
"""A suite has hundreds of tests, and each has far fewer sites than a system of services."""
_LINK: Final = LinkPolicy(latency_ns=25_000)
"""Tests expect their servers on the same machine."""


class CannotSimulate(pytest.skip.Exception):  # type: ignore[misc, name-defined]  # as a skip, it ends a search at once
    """An existing test has no verdict in the simulation. The pytest plugin reports it as not simulated."""


@dataclass(frozen=True, kw_only=True)
class ExistingTest:
    """One test of a session of pytest."""

    name: str
    """Its node id, after the name of its file."""
    session: PytestDecl
    system: ServiceSystem
    root: str
    """Where the relative paths of its services start."""
    max_stall_ns: int


def search_existing(test: ExistingTest, on_unexpected_pass: Callable[[str], object]) -> None:
    """Run a test without faults, then under stalls. `on_unexpected_pass` gets the reason of an `xfail` marker that has passed.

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
            return defaultdict(list, {**events, TEST_REJECTED: [*map(_under_stalls, events[TEST_REJECTED])]})
        return events

    search(_searchable(test, check))


def _under_stalls(rejection: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what a skip or an expected failure means in a test that has passed without stalls."""
    if Rejection(rejection["cause"]) is Rejection.SKIP:  # it ends only this example, or it would hide later failures
        return {**rejection, "cause": Rejection.ASSUME.value}
    return {**rejection, "reason": f"{rejection['reason']} (only under stalls; --runxfail shows the failure)".lstrip()}


def _why_no_verdict(run: Run) -> str:
    """Return why the peer has given no verdict: the run was aborted, the test hangs or has exited, or a service has failed."""
    if run.abort is not None:
        return str(run.abort)
    events = (record.event for record in run.records if isinstance(record, EventRecord))
    first = next((event for event in events if event["kind"] == PROGRAM_FAILED), None)
    return "" if first is None or is_verdict(first) else program_output(first) or ""


@cache
def _runtime() -> Runtime:
    try:
        tracer()
    except UnavailableError as error:
        return Runtime(PROGRAM_KIND, str(error))
    return Runtime(EXECUTABLE_KIND, "an existing test may start processes")


def _searchable(test: ExistingTest, check: Callable[[Run, EventsByKind], EventsByKind]) -> Searchable:
    runtime, name = _runtime(), test.name.partition("[")[0].rpartition("::")[2]
    name = "".join(char if char.isascii() and char.isalnum() else "_" for char in name) or "test"
    declared = ServiceTestDecl(
        arguments={TEST_ARGUMENT: repr(test.name)},
        max_stall_ns=test.max_stall_ns,
        services=services_of(test.system),
        pytest=test.session,
    )
    # The start is the same for all tests of a file, so they share its snapshot.
    base = Scenario(
        name=name,
        seed=0,
        duration_ns=test.system.timeout_seconds * NS_PER_S,
        default_link=_LINK,
        peers=peers_of_pytest(test.system, test.root, runtime),
        meshes=(MeshDecl(),),
        test=declared,
    )

    def with_seed(seed: int) -> Scenario:
        return structs.replace(base, test=structs.replace(declared, seed=seed))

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
        goals={},
        needs_effect=False,  # a test with one thread has one schedule
        has_arguments=False,
        only_stalls=True,
        start=test.session,
    )
