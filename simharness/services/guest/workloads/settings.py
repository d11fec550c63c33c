"""Validate the options of `world.check_workload`."""

import math
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from simharness.services.guest.workloads.client_class import WHERE
from simharness.services.system.definitions import ServiceSystem, as_tuple
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown

_MIN_DEFAULT_CLIENTS: Final = 3


class WorkloadSettings(NamedTuple):
    """The options of `world.check_workload`, with their defaults filled in. None leaves the choice to the search."""

    members: Sequence[str]
    clients: int
    seconds: float | None
    timeout_seconds: float | None
    recovery_seconds: float
    followers_write: bool


def checked_settings(
    system: ServiceSystem,
    members: str | Sequence[str],
    clients: int | None,
    *,
    followers_write: object,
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
    return WorkloadSettings(peers, clients, followers_write=followers_write, **durations)
