"""Tells which workers could reach the hub, from the injected faults alone and never from a host's own report (design, I4 (d))."""

from typing import Any, Final, NamedTuple

from simharness.extension import Payload, int_field
from simharness.systems.training.checkers.job_facts import TrainingFacts

STEADY_TICKS: Final = 4
"""Two ticks for the hub to receive a heartbeat, and two during which a hub only listens after its start."""
_DEVIATIONS: Final = 3
"""Jitter reaches 2.886 deviations (§5.4)."""
_FULL: Final = 100


class _Delayed(NamedTuple):
    """A timed effect on the delay of a link."""

    until_ns: int
    factor_x100: int
    floor_ns: int


class Reach:
    """Tracks since when each worker has been up, awake and connected to the hub, while the hub itself is up and awake.

    A worker counts as unconnected while its link to the hub loses messages, even rarely. It is never connected if the link is
    declared lossy or is not direct. Setting the hub's clock restarts the count, because its leases and waits may expire at that
    instant.
    """

    def __init__(self, facts: TrainingFacts) -> None:
        self._hub, self._facts = facts.hub, facts
        self._since = {worker: 0 for worker, link in facts.links.items() if not link.loss_prob_ppm}
        self._dead: dict[str, bool] = {}
        self._leaving: dict[str, bool] = {}
        """Workers that were told to end. When they do is not known, so a resurrection may find one alive and change nothing."""
        self._cut: dict[str, bool] = {}
        self._delayed: dict[str, list[_Delayed]] = {}

    def follow(self, at_ns: int, mutation: Payload) -> str | None:
        """Process a mutation. Return the worker that may lose its memory by it, if there is one."""
        peer = str(mutation.get("peer"))
        match mutation.get("kind"):
            case "partition":
                self._part(_names(mutation.get("peers_a")), _names(mutation.get("peers_b")))
            case "heal":
                for worker in self._cut:
                    self._begin(worker, at_ns)
                self._cut.clear()
            case "peer_kill" | "process_signal" as kind if (
                kind == "peer_kill" or peer == self._hub
            ):  # a hub ends at once
                self._dead[peer] = True
            case "process_signal" if peer not in self._dead:
                self._leaving[peer] = True
            case "peer_resurrect" if self._dead.pop(peer, False):
                self._begin(peer, at_ns)
                fresh = self._leaving.pop(peer, False) or mutation.get("preserve_state") is not True
                return peer if fresh else None
            case "peer_resurrect" if peer in self._leaving:
                return peer
            case "clock_offset" if peer == self._hub:
                self._begin(peer, at_ns)
            case "peer_pause" | "loss_burst" | "latency_spike" | "relay_buffer":
                self._disturb(at_ns + int_field(mutation, "duration_ns"), mutation)
        return None

    def _disturb(self, until_ns: int, mutation: Payload) -> None:
        """Process a fault that ends by itself."""
        match mutation.get("kind"):
            case "peer_pause":
                self._begin(str(mutation.get("peer")), until_ns)
            case "loss_burst" if int_field(mutation, "prob_ppm"):
                for worker in self._towards_hub(mutation):
                    self._begin(worker, until_ns)
            case "latency_spike" | "relay_buffer":
                effect = _Delayed(
                    until_ns, max(_FULL, int_field(mutation, "factor_x100")), int_field(mutation, "floor_ns")
                )
                for worker in self._towards_hub(mutation):
                    self._delayed.setdefault(worker, []).append(effect)

    def steady(self, worker: str, now_ns: int) -> int | None:
        """Return the time before which a fact must hold for the hub to know it; None if the hub need not know it.

        The result is now minus four ticks and the longest message delay. It is None if the worker was not up, awake and connected
        during all that time.
        """
        since = self._since.get(worker)
        if since is None or self._hub in self._dead or worker in {*self._cut, *self._dead, *self._leaving}:
            return None
        tick_ns = max(self._facts.ticks_ns[self._hub], self._facts.ticks_ns[worker])
        heard_ns = STEADY_TICKS * tick_ns
        before_ns = now_ns - heard_ns - self._latency_ns(worker, now_ns - heard_ns)
        return before_ns if since <= before_ns else None

    def _latency_ns(self, worker: str, since_ns: int) -> int:
        """Return the longest delay from a worker to the hub for messages that arrive after `since_ns`."""
        link = self._facts.links[worker]
        slow_ns = link.latency_ns + _DEVIATIONS * link.jitter_stddev_ns
        if link.reorder_prob_ppm:
            slow_ns *= 2
        worst_ns = slow_ns
        for effect in self._delayed.get(worker, ()):
            delay_ns = max(slow_ns * effect.factor_x100 // _FULL, effect.floor_ns)
            if effect.until_ns + delay_ns > since_ns:
                worst_ns = max(worst_ns, delay_ns)
        return worst_ns + link.cold_dial_penalty_ns

    def _part(self, side: tuple[str, ...], other: tuple[str, ...]) -> None:
        for here, there in ((side, other), (other, side)):
            if self._hub in here:
                self._cut |= {worker: True for worker in there if worker in self._since}

    def _begin(self, peer: str, at_ns: int) -> None:
        """Restart the count for one worker, or for all of them if the peer is the hub."""
        for worker in self._since if peer == self._hub else (peer,):
            if worker in self._since:
                self._since[worker] = max(self._since[worker], at_ns)

    def _towards_hub(self, mutation: Payload) -> list[str]:
        """Return the workers whose link to the hub a mutation names."""
        links = mutation.get("links")
        named = [link for link in links if isinstance(link, dict)] if isinstance(links, list | tuple) else []
        return [str(link.get("from")) for link in named if link.get("to") == self._hub]


def _names(value: Any) -> tuple[str, ...]:
    return tuple([str(item) for item in value]) if isinstance(value, list | tuple) else ()
