"""Connect the table `[test]` to the core; see `DriverKind`. `simharness check` loads this module, so it imports little."""

# ruff: noqa: D102  # `DriverKind` documents the methods

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import Site, site_of
from simharness.processes.shared.service_events import FAULTS_BEGAN, TEST_PEER, TEST_REJECTED, Rejection
from simharness.search.coverage.goals import GoalKind
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.scenario_file.reader import complete_test_peer, read_test
from simharness.services.scenario_file.runner_settings import is_test_peer, without_runner
from simharness.services.shared.service_table import ServiceTestDecl, table_of
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import Driver, DriverKind, Landmarks
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.simulator.scenario.triggers import Triggered

if TYPE_CHECKING:
    from simharness.simulator.engine.execution import Limits
    from simharness.simulator.engine.records import EventRecord
    from simharness.simulator.rng.streams import RedrawnRoot

_REJECTION_NOTES: Final[Mapping[str, str]] = {
    Rejection.ASSUME: "`assume` rejects this example",
    Rejection.NOTHING_TO_JUDGE: "a checker has nothing to judge: {}",
    Rejection.SKIP: "the test function skips: {}",
    Rejection.XFAIL: "the test function expects to fail: {}",
    Rejection.EXIT: "the test function ends pytest: {}",
    Rejection.CANNOT_CHECK: "the check is refused: {}",
    Rejection.NEEDS_EXECUTABLES: "`world.check_consistency` needs executables, but the file has programs",
    Rejection.NOT_IMPORTED: "the test module fails to import: {}",
    Rejection.NOT_RUN: "the test has not run: {}",
    Rejection.OTHER_PEERS: "the system of the test now has other peers than the file: {}",
    Rejection.OTHER_PARAMETERS: "the test function now has other parameters than the file: {}",
}
_GOAL_MESSAGES: Final[Mapping[str, str]] = {
    GoalKind.READ: "the test reads the events {}, which occur in no example. Use `world.never` if they must never occur",
    GoalKind.INJECTED: "no fault was injected in any example. Put more of the work inside `world.faults`, or run more examples",
    GoalKind.WORK: (
        "no `world.faults` block had work in any example: the services that it may hit had no request, "
        "and changed no file. So no fault tested anything. Move the work into the block"
    ),
}
_PERIODS: Final = {FAULTS_BEGAN: "`world.faults` block"}


class ServiceDriverKind(DriverKind):
    """The table `[test]` of a service test. A plugin may subclass this to give runs its own `Conductor`."""

    Table = ServiceTestDecl
    Site = Site
    peer = TEST_PEER
    rejection_event = TEST_REJECTED
    rejection_notes = _REJECTION_NOTES
    goal_messages = _GOAL_MESSAGES
    periods = _PERIODS

    peer_config = staticmethod(complete_test_peer)
    read = staticmethod(read_test)
    forbidden_faults = staticmethod(forbidden_faults)

    def write(self, scenario: Scenario) -> tuple[dict[str, Any], tuple[PeerDecl, ...]]:
        test = table_of(scenario)
        table = _without_empty(msgspec.to_builtins(test))
        for name, service in test.services.items():
            table["services"][name] = _without_empty(as_table(service))
        peers = [
            msgspec.structs.replace(peer, kind_config=without_runner(peer.kind_config, test.module))
            if is_test_peer(peer.id, peer.kind)
            else peer
            for peer in scenario.peers
        ]
        return table, tuple(peers)

    def new(self, scenario: Scenario, kinds: KindRegistry, limits: "Limits", root: "RedrawnRoot | None") -> Driver:
        from simharness.services.orchestrator import orchestrator  # noqa: PLC0415  # slow to import

        del kinds, limits
        return orchestrator.Orchestrator(scenario, root, orchestrator.Conductor())

    def groups(self, scenario: Scenario) -> Mapping[str, str]:
        return table_of(scenario).service_by_peer()

    def with_simpler_sites(self, scenario: Scenario) -> Iterable[Scenario]:
        from simharness.services.faults.simpler_sites import after_requests  # noqa: PLC0415  # slow to import

        return after_requests(scenario)

    def landmarks(self, events: Sequence["EventRecord"]) -> Landmarks:
        from simharness.services.faults.workload_passes import landmarks_of  # noqa: PLC0415  # slow to import

        return landmarks_of(events)

    def with_simpler_start(
        self, scenario: Scenario, aimed: Mapping[Triggered, Mutation], landmarks: Landmarks
    ) -> Iterable[Scenario]:
        from simharness.services.faults.workload_passes import with_simpler_start  # noqa: PLC0415  # slow to import

        return with_simpler_start(scenario, aimed, landmarks)

    def with_less_work(self, scenario: Scenario, aimed: Mapping[Triggered, Mutation], landmarks: Landmarks) -> Scenario:
        from simharness.services.faults.workload_passes import with_less_work  # noqa: PLC0415  # slow to import

        return with_less_work(scenario, aimed, landmarks)

    def fault_sites(self, scenario: Scenario) -> tuple[Hashable, ...]:
        sites = [site.listed for fault in scenario.triggered if (site := site_of(fault.after))]
        if table_of(scenario).max_stall_ns is not None:
            stalls = [fault for fault in scenario.mutations if isinstance(fault, Stall)]
            sites += [Site.of_line(stall.peer, stall.line) for stall in stalls if stall.line]
        return tuple(dict.fromkeys(sites))


DRIVER_KIND: Final = ServiceDriverKind()


def _without_empty(table: dict[str, Any]) -> dict[str, Any]:
    """Drop the empty, zero and false values, which are the defaults."""
    return {key: value for key, value in table.items() if value}
