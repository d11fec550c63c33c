"""Validate the options of `world.check_workload`."""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from simharness.services.guest.workloads.availability import Availability
from simharness.services.guest.workloads.client_class import WHERE
from simharness.services.shared.service_table import USUAL_TIMEOUT_SECONDS
from simharness.services.system.definitions import ServiceSystem, as_tuple
from simharness.simulator.checks.histories.operations import Operation
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_S

_PATIENCE: Final = 4
_MIN_DEFAULT_CLIENTS: Final = 3
StatusRule = Callable[[Sequence[Operation]], object]


class WorkloadSettings(NamedTuple):
    """The options of `world.check_workload`, with their defaults filled in. None leaves the choice to the search."""

    members: Sequence[str]
    clients: int
    seconds: float | None
    timeout_seconds: float | None
    recovery_seconds: float
    followers_write: bool
    rules: Mapping[str, StatusRule]
    """The user's rules about statuses, by name."""
    available: Availability | None
    expendable: Sequence[str]
    """The peers of the service that `available` can do without."""
    peers: Sequence[str]
    """The peers of all services."""
    subject: str
    """The service whose replicas are exactly the members, if there is one."""
    rejoin_envs: Mapping[str, Mapping[str, str] | None]
    """The option `rejoin_env` of each member."""
    has_own_faults: bool = False
    """Whether the clients work in the user's own context manager, which may disturb the system in unseen ways."""

    def raised(self, limit: str) -> float:
        """Return the value with which `recovery_seconds` or `timeout_seconds` is tried again, once it has run out."""
        if limit == "recovery_seconds":
            return _PATIENCE * self.recovery_seconds
        # A final read has already had up to half of the recovery.
        return _PATIENCE * max(self.timeout_seconds or USUAL_TIMEOUT_SECONDS, self.recovery_seconds / 2)

    def block_fields(self) -> dict[str, object]:
        """Return what the search learns from the workload's `FaultsBegan`."""
        fields = {"workload": round((self.seconds or 0) * NS_PER_S), "members": self.members, "subject": self.subject}
        if self.available is None:
            return fields
        return fields | {"available_ns": round(self.available.seconds * NS_PER_S), "expendable": self.expendable}


def checked_settings(
    system: ServiceSystem,
    members: str | Sequence[str],
    clients: int | None,
    *,
    followers_write: object,
    rules: object,
    available: object,
    **durations: Any,
) -> WorkloadSettings:
    """Return the settings. `durations` are the options in seconds.

    Raises:
        ArgumentError: If an option is invalid, or the members are ambiguous.
    """
    names = as_tuple(members, "members", WHERE)
    if not names and len(system.services) != 1:
        choices = ", ".join(system.services) or "none, so pass a system to `sim.test`"
        raise ArgumentError(f"{WHERE}(members)", f"name the service that clients connect to. The test has {choices}")
    peers = list(dict.fromkeys(peer for name in names or system.services for peer in system.peers(name)))
    if clients is None:
        clients = max(len(peers), _MIN_DEFAULT_CLIENTS)
    if type(clients) is not int or clients < len(peers):
        rule = f"must be an integer of at least {len(peers)}, so that each member has a client"
        raise ArgumentError(f"{WHERE}(clients)", rule)
    for name, seconds in durations.items():
        if seconds is None and name != "recovery_seconds":
            continue
        if type(seconds) not in (int, float) or not 0 < seconds < math.inf:
            raise ArgumentError(f"{WHERE}({name})", f"must be a positive number, not {shown(seconds)}")
    if not isinstance(followers_write, bool):
        raise ArgumentError(f"{WHERE}(followers_write)", f"must be True or False, not {shown(followers_write)}")
    if available is not None and not isinstance(available, Availability):
        rule = f"must be a claim, such as `sim.workloads.Availability(seconds=10)`, not {shown(available)}"
        raise ArgumentError(f"{WHERE}(available)", rule)
    expendable = system.peers(available.despite) if available and available.despite else ()
    if set(peers) <= set(expendable):
        raise ArgumentError(f"{WHERE}(available)", "`despite` must leave a member that can take the writes")
    return WorkloadSettings(
        peers,
        clients,
        followers_write=followers_write,
        rules=_named_rules(rules),
        available=available,
        expendable=expendable,
        peers=list(system.by_peer),
        subject=next((name for name in system.services if set(system.peers(name)) == set(peers)), ""),
        rejoin_envs={peer: system.by_peer[peer].rejoin_env for peer in peers},
        **durations,
    )


def _named_rules(rules: object) -> dict[str, StatusRule]:
    if not isinstance(rules, list | tuple) or not all(map(_is_rule, rules)):
        rule = f"must be a list of plain functions, each of which takes the polls, not {shown(rules)}"
        raise ArgumentError(f"{WHERE}(rules)", rule)
    names = [getattr(rule, "__name__", "") for rule in rules]
    return {
        name if name.isidentifier() and names.count(name) == 1 else f"rule {number}": rule
        for number, (name, rule) in enumerate(zip(names, rules, strict=True), 1)
    }


def _is_rule(rule: Any) -> bool:
    try:
        inspect.signature(rule).bind([])
    except (TypeError, ValueError):
        return False
    return not (inspect.iscoroutinefunction(rule) or inspect.isgeneratorfunction(rule))
