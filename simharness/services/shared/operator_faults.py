"""The faults that an operator causes on purpose: an action of a workload's client, and an upgrade."""

from typing import Final, Self

from msgspec.structs import replace

from simharness.services.shared.service_fault import ServiceFault
from simharness.simulator.scenario.fault_interfaces import AcceptingKind, Evidence
from simharness.simulator.scenario.faults.peers import ProcessSignal

REPLACE_MEMBER: Final = "replace_member"
"""The name of the action that calls `remove_member` and then `add_member`."""
UPGRADED: Final = "Upgraded"
"""A peer has started with its new program for the first time."""


class OperatorAction(ServiceFault, frozen=True, kw_only=True, tag="operator_action"):
    """Perform an operator action of a workload's client, or of its preset, at the member `peer`.

    `world.faults()` includes the actions. If you name the kinds, add this class to keep them.

    Example:
        >>> compaction = sim.fault.OperatorAction(peer="etcd-1", name="compact")
    """

    peer: str
    name: str
    duration_ns: int | None = None
    """Only for `replace_member`: how long the member stays removed."""

    symptoms = ("outage error",)
    must_have_effect = False

    @classmethod
    def sources(cls) -> dict[str, str]:
        """Return no fields, because only the nemesis of a workload draws actions.

        :meta private:
        """
        return {}

    def with_duration(self, duration_ns: int, /) -> Self:
        """Return a copy with this duration, if the action has one.

        :meta private:
        """
        return replace(self, duration_ns=duration_ns) if self.name == REPLACE_MEMBER else self

    def describe(self) -> str:
        """Return the name of the action.

        :meta private:
        """
        return f"action {self.name}"


class Upgrade(ProcessSignal, frozen=True, kw_only=True, tag="upgrade"):
    """Stop a replica as `ProcessSignal` does. From its next start on, it runs the newer program of its service.

    `world.faults()` includes upgrades if the program of a service is drawn from two.

    Example:
        >>> upgrade = sim.fault.Upgrade(peer="etcd-1")
    """

    plan_weight = 12
    needs_driver = True
    changes_program = True
    label = "upgrade"

    @classmethod
    def is_accepted_by(cls, host_kind: AcceptingKind, /) -> bool:
        """Accept any service.

        :meta private:
        """
        return host_kind.is_external

    def count_effects(self, evidence: Evidence, /) -> int:
        """Return 1 if the peer has changed its program afterwards.

        :meta private:
        """
        return len(evidence.events_of(self.peer, UPGRADED, self.at_ns))
