"""Wait until the faults of a block are over, and the services have recovered from them."""

from collections.abc import Iterable
from typing import Final

from simharness.processes.guest.unmocked import sleep
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.custom_faults import CustomFaults
from simharness.services.guest.manual_faults import ManualFaults
from simharness.services.guest.peer_channel import call, fetch_events
from simharness.services.guest.readiness import Readiness, ServiceNotReadyError, extra_seconds
from simharness.services.shared.world_requests import GetFaultTimeLeft, HasDeadWorkers
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.support.units import NS_PER_S

_REPLACEMENT_SECONDS: Final = 30
"""After the test function, a supervisor has this long to replace a thread or task that has died."""


class Recovery:
    """The waits of a test for its services. None of them waits for a peer that the test itself has killed."""

    def __init__(
        self, system: ServiceSystem, readiness: Readiness, manual_faults: ManualFaults, custom_faults: CustomFaults
    ) -> None:
        self._system = system
        self._readiness = readiness
        self._manual_faults = manual_faults
        self._custom_faults = custom_faults

    def wait_until_ready(self, peers: Iterable[str]) -> None:
        """Wait until the peers are ready."""
        self._readiness.wait_for([peer for peer in peers if peer not in self._manual_faults.killed_peers])

    def first_error(self) -> ServiceNotReadyError | None:
        """Wait for the peers, up to the first that is not ready. One with a corrupted file may stay down."""
        self._wait_for_end_of_faults()
        for peer in self._system.by_peer:
            try:
                self.wait_until_ready([peer])
            except ServiceNotReadyError as error:
                if not any(event["peer"] in self._needed_peers(peer) for event in fetch_events(FILE_CORRUPTED)):
                    return error
        return None

    def all_errors(self) -> dict[str, Exception]:
        """Wait for every service, even after one has failed. Return the errors of those that are not ready, by name."""
        self._wait_for_end_of_faults()
        errors: dict[str, Exception] = {}
        for name in self._system.services:
            try:
                self.wait_until_ready(self._system.peers(name))
            except ServiceNotReadyError as error:
                errors[name] = error
        if not errors:
            self.wait_for_replacements()
        return errors

    def wait_for_replacements(self) -> None:
        """Give the services time to replace long-lived threads or tasks that an outage has killed."""
        if not self._system.services:
            return
        for pause in growing_pauses(_REPLACEMENT_SECONDS, extra_seconds):
            if not call(HasDeadWorkers(), bool):
                break
            sleep(pause)

    def _wait_for_end_of_faults(self) -> None:
        sleep(call(GetFaultTimeLeft(), int) / NS_PER_S + 0.001)
        self._custom_faults.wait()

    def _needed_peers(self, peer: str) -> list[str]:
        """Return a peer, and those that it needs through `after`, directly or indirectly."""
        dependencies = [other for name in self._system.by_peer[peer].after for other in self._system.peers(name)]
        return [peer, *[needed for dependency in dependencies for needed in self._needed_peers(dependency)]]
