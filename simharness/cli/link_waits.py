"""Warns when a scenario's link model, rather than the system under test, causes long delays.

With `occupancy = "arrival"`, a link sends a message only after the previous one has arrived. Real
links do not work that way, and a busy sender builds up a surprising backlog. `simharness run`
watches every delivery for such a backlog, and suggests `occupancy = "wire"` instead.
"""

from typing import Final

from simharness.simulator.scenario.links import Delay
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.topology import DirectRoute, Topology
from simharness.support.units import NS_PER_MS

_STREAK_THRESHOLD: Final = 10
"""A backlog needs more than this many consecutive waiting messages, so one late message is not enough."""
_WAIT_FACTOR: Final = 10
"""A long wait is more than this many times the link's latency."""


class LinkWaits:
    """A `DeliveryObserver` that describes the first backlog in `note`. Read it after the run."""

    def __init__(self, scenario: Scenario) -> None:
        self._topology = Topology(scenario)
        self._streaks: dict[tuple[str, str], int] = {}
        """For each (source, target), how many of the latest messages in a row had to wait."""
        self.note: str | None = None

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:  # noqa: ARG002  # the protocol's
        """Update the streak of waiting messages, and set `note` if it amounts to a backlog."""
        if self.note is not None:
            return
        pair = source, target
        if not delay.occupancy_wait:
            self._streaks.pop(pair, None)
            return
        streak = self._streaks.get(pair, 0) + 1
        self._streaks[pair] = streak
        is_backlog = streak > _STREAK_THRESHOLD and delay.occupancy_wait > _WAIT_FACTOR * delay.base_latency
        # A link with too little bandwidth would have a backlog under either occupancy.
        is_bandwidth_bound = delay.serialisation >= delay.base_latency
        if is_backlog and not is_bandwidth_bound and self._uses_arrival_occupancy(source, target):
            self.note = (
                f"a message from {source} to {target} waited {delay.occupancy_wait // NS_PER_MS} ms until the ones before it "
                'had arrived. Real links do not wait: set occupancy = "wire" in [default_link]'
            )

    def _uses_arrival_occupancy(self, source: str, target: str) -> bool:
        route = self._topology.route(source, target)
        if route is None:
            return False
        legs = (route.policy,) if isinstance(route, DirectRoute) else (route.inbound, route.outbound)
        return any(leg.occupancy == "arrival" for leg in legs)

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Ignore the duplication itself. The copy is delivered like any other message."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Ignore host pauses, which are not link delays."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Ignore clock skew, which does not affect links."""
