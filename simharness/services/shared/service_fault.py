"""`ServiceFault`, the base class of the faults that users write for service tests.

The engine records such a fault at its time, and passes it to the orchestrator. The orchestrator sends it to the test
peer, where `guest/custom_faults.py` calls `apply`.
"""

from collections.abc import Mapping
from typing import Any, ClassVar, Literal, Self

from simharness.processes.shared.service_events import TEST_PEER
from simharness.simulator.scenario.fault_interfaces import AcceptingKind
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.mutations import Controls


class ServiceFault(CustomFault, frozen=True, kw_only=True):
    """The base class of your own faults for `world.faults` and `world.inject`. `peer` is the replica that it hits.

    Fields and `drawn_from` are as in `sim.fault.NodeFault`.

    Example:
        >>> from urllib.request import urlopen
        >>> class Flood(sim.fault.ServiceFault, frozen=True):
        ...     requests: int
        ...     drawn_from = {"requests": (1, 10, 100)}
        ...
        ...     def apply(self, world):
        ...         world.concurrently(urlopen, [f"http://{self.peer}:8000"] * self.requests)
    """

    symptoms: ClassVar[tuple[Literal["outage error", "disk error", "lost child process", "exit status"], ...]] = ()
    """The failures that the fault can cause in a correct service, while `apply` runs and for 30 s more. By default, none.

    `exit status` stands for the exits that the service declares in `outage_errors`.
    """

    needs_driver = True

    def apply(self, world: Any) -> bool | None:
        """Disturb the system, and repair it before returning. Return False if there was nothing to disturb.

        It runs in a thread of the test peer, so it may call the services and use `world`. An exception fails the test.
        The faults of a search run one at a time, and their block waits for them.
        """
        raise NotImplementedError

    def take_effect(self, run: Controls, /) -> None:
        """Pass the fault to the test peer."""
        run.notify(TEST_PEER, self)

    @classmethod
    def is_accepted_by(cls, host_kind: AcceptingKind, /) -> bool:
        """Accept any service, because its host has nothing to do."""
        return host_kind.is_external

    def at_peers(self, other_ends: Mapping[str, str | None], /) -> list[Self]:
        """Hit only the first target. Such faults run one at a time, so those of a whole group would take too long.

        :meta private:
        """
        return super().at_peers(other_ends)[:1]
