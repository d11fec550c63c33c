"""When a node pings the peers that it suspects, and when it gives them up. `probes.py` compares this with what the node did."""

from dataclasses import dataclass
from typing import Final

from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.model.evidence import Evidence

LAST_CALLS: Final = 2
_MAX_BACKOFF: Final = 8


class Pace:
    """The factors by which a node stretches its timers."""

    def __init__(self, config: SwimConfig) -> None:
        self._config = config
        self.score = 0
        self.backoff = 1
        self.backoff_of: dict[NodeId, int] = {}

    @property
    def factor(self) -> int:
        """The factor of the probe interval."""
        return max(self.score + 1, self.backoff)

    def timeout(self, peer: NodeId) -> int:
        """Return the ticks of each phase of a probe of `peer`."""
        return self._config.probe_timeout * max(self.factor, self.backoff_of.get(peer, 1))

    def add_to_score(self, amount: int) -> None:
        """Change the health score. Without Lifeguard it stays 0."""
        lifeguard = self._config.lifeguard
        self.score = max(0, min(self.score + amount, lifeguard.max_health_score if lifeguard else 0))

    def late_ack(self, peer: NodeId) -> None:
        """Back off, for the whole node and for this peer."""
        self.backoff = min(self.backoff + 1, _MAX_BACKOFF)
        self.backoff_of[peer] = min(self.backoff_of.get(peer, 1) + 1, _MAX_BACKOFF)

    def timely_ack(self, peer: NodeId, ticks: int) -> None:
        """Undo one step of the backoff. That of the peer falls only if the shorter timeout would have been enough."""
        self.backoff = max(self.backoff - 1, 1)
        shorter = self.backoff_of.get(peer, 1) - 1
        if shorter and ticks < shorter * self._config.probe_timeout:
            self.backoff_of[peer] = shorter


@dataclass
class Suspicion:
    """The doubt about one peer, after a failed probe or a rumour of its death. Times are in ticks."""

    peer: NodeId
    incarnation: int
    began: int
    pinged_at: int
    excused: int = 0
    """Ticks of silence that prove nothing, because the peer was heard or the node was cut off."""
    last_calls: int = 0
    was_paused: bool = False

    @property
    def counts_from(self) -> int:
        """The tick from which the suspicion timeout runs."""
        return self.began + self.excused

    def excuse(self, ticks: int, config: SwimConfig) -> None:
        """Lengthen the suspicion, by at most one suspicion timeout in all. The last calls are then due again."""
        excused = min(self.excused + ticks, config.suspicion_timeout)
        if excused > self.excused:
            self.excused, self.last_calls = excused, 0

    def pause(self) -> None:
        """Make the last call due again, because a pause may have lost its answer. Only one pause counts."""
        if self.last_calls and not self.was_paused:
            self.was_paused, self.last_calls = True, LAST_CALLS - 1

    def end(self, config: SwimConfig, evidence: Evidence, pace: Pace) -> int:
        """Return the earliest tick of the death.

        A late Ack of any peer raises the backoff, and so moves the end even after the last call.
        """
        end = self.counts_from + max(evidence.suspicion_ticks(self.peer), config.suspicion_timeout * pace.backoff)
        if self.peer in evidence.death_reported_at:  # another node has waited already, so only the last calls remain
            return min(end, evidence.death_reported_at[self.peer] + last_call_lead(config, 0))
        return end


def last_call_lead(config: SwimConfig, calls: int) -> int:
    """Return how many ticks before the end of a suspicion a last call is due, if so many were made before."""
    return config.probe_timeout if calls else (3 * config.probe_timeout + 1) // 2
