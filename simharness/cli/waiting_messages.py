"""Finds messages that wait long because their link carries one message at a time."""

from typing import Final

from simharness.model.links import Delay
from simharness.model.scenario import Scenario
from simharness.model.topology import Direct, Topology
from simharness.model.units import NS_PER_MS

_MANY: Final = 10
"""Messages in a row that had to wait, and latencies that the last of them waited."""


class LinkWaits:
    """A `DeliveryObserver` that keeps the first long wait for a link with the occupancy `arrival`."""

    def __init__(self, scenario: Scenario) -> None:
        self._topology = Topology(scenario)
        self._waiting: dict[tuple[str, str], int] = {}
        self.note: str | None = None
        """A note for the user, or None."""

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:  # noqa: ARG002  # the protocol's
        """Count the messages of a pair that had to wait one after the other."""
        if self.note is not None:
            return
        pair = source, target
        if not delay.occupancy_wait:
            self._waiting.pop(pair, None)
            return
        count = self._waiting[pair] = self._waiting.get(pair, 0) + 1
        # A slow link delays messages under either occupancy, and so does one late message.
        slow = delay.serialisation >= delay.base_latency
        if count > _MANY and delay.occupancy_wait > _MANY * delay.base_latency and not slow and self._is_arrival(*pair):
            self.note = (
                f"a message from {source} to {target} waited {delay.occupancy_wait // NS_PER_MS} ms until the ones before it "
                'had arrived. Real links do not wait: set occupancy = "wire" in [default_link]'
            )

    def _is_arrival(self, source: str, target: str) -> bool:
        route = self._topology.route(source, target)
        if route is None:
            return False
        legs = (route.policy,) if isinstance(route, Direct) else (route.inbound, route.outbound)
        return any(leg.occupancy == "arrival" for leg in legs)

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """A copy is a delivery like any other."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Pauses of hosts are no delay of a link."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Clocks of hosts do not matter to a link."""
