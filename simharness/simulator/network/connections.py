"""Connections between hosts, for links on which connecting (*dialling*) can fail.

On an ordinary link, a dial only delays the first message; see `link.py`. If the link's policy has
`dials_can_fail`, the sender blocks instead. Before each send, the engine calls `Connections.dial`
through `LinkNetwork`. It pauses the host for the returned `Dial` and then asks again, until the
hosts are connected or the retries are used up.
"""

from typing import Final, NamedTuple

from simharness.simulator.network.results import Dial, Drop
from simharness.simulator.rng.streams import Root, Stream
from simharness.simulator.scenario.links import LinkPolicy
from simharness.support.units import PPM

_DIAL_FAILED: Final = Drop("dial_failed")
_NO_ENTRY: Final = (-1, 0)  # no real generation is negative


class RouteState(NamedTuple):
    """What a dial needs to know about two hosts and the route between them."""

    source: str
    target: str
    generation: int
    """A number that changes whenever either process restarts, which closes their connection."""
    is_cut: bool
    """Whether the target is down or either direction is blocked.

    No connection works then, and dials time out.
    """


class Connections:
    """The connections of a run. Each pair of hosts shares at most one, for both directions."""

    def __init__(self, root: Root) -> None:
        self._root = root
        self._connections: dict[frozenset[str], tuple[int, int]] = {}
        """The (generation, time of last use) of each pair's connection."""
        self._failed_dials: dict[str, tuple[int, int]] = {}
        """The (generation, number of failed dials) by sender. Dials block, so a sender has one at a time."""
        self._streams: dict[tuple[str, str], Stream] = {}

    def dial(self, route: RouteState, policy: LinkPolicy, now_ns: int) -> Dial | Drop | None:
        """Return None if the hosts are connected, otherwise the next dial, or a `Drop` after the last retry."""
        # The count is stored again only after another failure, so each message gets its own retries.
        failed_generation, failures = self._failed_dials.pop(route.source, _NO_ENTRY)
        if failed_generation != route.generation:
            failures = 0

        pair = frozenset((route.source, route.target))
        generation, last_used_ns = self._connections.get(pair, _NO_ENTRY)
        is_idle = now_ns - last_used_ns > policy.cache_invalidate_after_idle_ns
        if generation == route.generation and not (route.is_cut or is_idle):
            self._connections[pair] = (generation, max(now_ns, last_used_ns))
            return None

        if failures > policy.dial_retries:
            return _DIAL_FAILED
        # A dial takes at least 1 ns, because a pause that ends now would not block the sender.
        if self._draw_failure(route, policy.dial_failure_prob_ppm) or route.is_cut:
            self._failed_dials[route.source] = (route.generation, failures + 1)
            return Dial(now_ns + max(1, policy.dial_timeout_ns), succeeds=False)
        connected_ns = now_ns + max(1, policy.cold_dial_penalty_ns)
        self._connections[pair] = (route.generation, connected_ns)
        return Dial(connected_ns, succeeds=True)

    def _draw_failure(self, route: RouteState, prob_ppm: int) -> bool:
        """Draw whether a dial fails by chance. Each ordered pair of hosts has a stream just for this."""
        if not prob_ppm:
            return False
        edge = (route.source, route.target)
        if edge not in self._streams:
            self._streams[edge] = self._root.dials(*edge)
        return self._streams[edge].u32() % PPM < prob_ppm
