"""Connections between hosts, for links whose dials can fail (ruling N27)."""

from typing import NamedTuple

from simharness.model.links import LinkPolicy
from simharness.model.network import Dial, Drop
from simharness.model.rng import Root, Stream
from simharness.model.units import PPM

_FAILED = Drop("dial_failed")


class Way(NamedTuple):
    """The state of two hosts and of the route between them that decides a dial."""

    source: str
    target: str
    generation: int
    """It changes whenever one of the two processes starts again, which closes their connection."""
    is_cut: bool
    """The target's process has ended, or nothing gets through to it or back. That closes a connection, and no dial is answered."""


class Connections:
    """The connections of a run, at most one for each pair of hosts. Messages of both directions use it."""

    def __init__(self, root: Root) -> None:
        self._root = root
        self._used: dict[frozenset[str], tuple[int, int]] = {}
        """Generation and last use of each connection."""
        self._failed: dict[str, tuple[int, int]] = {}
        """Generation and number of the dials that have failed for the current message of each host."""
        self._streams: dict[tuple[str, str], Stream] = {}

    def dial(self, way: Way, policy: LinkPolicy, now_ns: int) -> Dial | Drop | None:
        """Return None if a message can use an open connection, else the next dial, or a `Drop` after the last retry."""
        pair = frozenset((way.source, way.target))
        generation, used_ns = self._used.get(pair, (-1, 0))
        dialled, failed = self._failed.pop(way.source, (-1, 0))
        is_idle = now_ns - used_ns > policy.cache_invalidate_after_idle_ns
        if generation == way.generation and not (way.is_cut or is_idle):
            self._used[pair] = generation, max(now_ns, used_ns)
            return None
        if dialled != way.generation:
            failed = 0
        if failed > policy.dial_retries:
            return _FAILED
        if self._fails(way, policy.dial_failure_prob_ppm) or way.is_cut:
            self._failed[way.source] = way.generation, failed + 1
            return Dial(now_ns + max(1, policy.dial_timeout_ns), succeeds=False)
        until_ns = now_ns + max(1, policy.cold_dial_penalty_ns)
        self._used[pair] = way.generation, until_ns
        return Dial(until_ns, succeeds=True)

    def _fails(self, way: Way, prob_ppm: int) -> bool:
        """Draw whether a dial fails by chance. No other draw uses the stream of an ordered pair."""
        if not prob_ppm:
            return False
        edge = way.source, way.target
        if edge not in self._streams:
            self._streams[edge] = self._root.dials(*edge)
        return self._streams[edge].u32() % PPM < prob_ppm
