"""Read the options of a `world.faults` block from its `FaultsBegan` event.

The block runs in the test peer, and a strategy cannot leave that process. So the event's `ranges` has a
sample of the values of each option that the test has set (see `guest/fault_options.py`).
"""

from collections.abc import Mapping
from typing import Any, Final

from simharness.processes.outages import MAX_SHORT_NS
from simharness.search.draws.numbers import pick
from simharness.search.faults.allowed import SHORTEST_OUTAGE_MS, Faults, durations_up_to
from simharness.search.faults.state import FaultState
from simharness.services.shared.world_requests import BLOCK_FAULTS
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.units import NS_PER_MS

_MAX_LINK_DELAY_MS: Final = 5_000
"""The longest delay of a link outlasts the usual election timeouts."""
_FAILOVER_PERCENTS: Final = (3, 10, 30, 60, 100, 130, 130, 160, 160, 200, 250, 400)
"""Most outages last a little longer than a failover, so that the old leader comes back to a cluster that has moved on."""
NO_BLOCK: Final[Mapping[str, Any]] = {"outage_ns": MAX_SHORT_NS}
"""Stands for the block of a test that has none."""


def faults_of_block(block: Mapping[str, Any], failover_ms: int = 0) -> Faults:
    """Return the ranges of a block. Its `kinds` are all of ours that `world.faults` offers, so the caller must narrow them.

    With `failover_ms`, the durations that the test has not set are shares of that time.
    """
    outage_ms = block["outage_ns"] // NS_PER_MS
    durations_ms = durations_up_to(outage_ms)
    options: dict[str, Any] = {
        "duration_ms": durations_ms,
        "down_ms": durations_ms,
        "floor_ms": durations_up_to(_MAX_LINK_DELAY_MS),
    }
    if failover_ms:
        fitted_ms = [max(SHORTEST_OUTAGE_MS, failover_ms * percent // 1_000 * 10) for percent in _FAILOVER_PERCENTS]
        delays_ms = [min(ms, _MAX_LINK_DELAY_MS) for ms in fitted_ms]
        options = {"duration_ms": pick(fitted_ms), "down_ms": pick(fitted_ms), "floor_ms": pick(sorted(set(delays_ms)))}
    options |= {name: pick(tuple(values)) for name, values in block.get("ranges", {}).items()}
    events = block.get("events", ())
    kinds = tuple([cls.kind for cls in BLOCK_FAULTS])
    faults = Faults(kinds=kinds, events=None if events is None else tuple(events), **options)
    return faults.limited_to(outage_ms)


def longest_ns(block: Mapping[str, Any], option: str) -> int:
    """Return the longest time that a block allows for an option such as `duration_ms`."""
    outage_ns: int = block["outage_ns"]
    values_ms = block.get("ranges", {}).get(option)
    return min(outage_ns, max(values_ms) * NS_PER_MS) if values_ms else outage_ns


def require_possible_kinds(block: Mapping[str, Any], base: Scenario, host_kinds: KindRegistry) -> None:
    """Check the fault kinds of a block.

    Raises:
        ArgumentError: If a kind is not possible on this system.
    """
    state = FaultState(base, kinds_of(base, host_kinds), block["peers"])
    for kind in block["faults"]:
        if block["peers"] and not fault_class(kind).is_possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")
