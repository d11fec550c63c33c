"""Follow which server is the leader, so that faults can aim at it and a Pass can say how often they did.

The user's function names the leader, if the test has one. Otherwise we guess that the leader is the
server that starts most conversations, as it does with heartbeats. A guess only chooses the targets of
faults and is never reported, so a wrong guess slows the search and does no other harm.
"""

from collections import deque
from typing import Final

from simharness.search.faults.effects import LeaderChange
from simharness.support.units import NS_PER_MS

_ANSWER_NS: Final = 3 * NS_PER_MS
"""A message is an answer if its sender has heard from its receiver within this time, which allows for a sync."""
_RECENT: Final = 12
_NEEDED: Final = 9
"""A server becomes the guess once it has started `_NEEDED` of the `_RECENT` latest conversations."""


class Leaders:
    """Appends the first leader of a run and each change to `changes`. Call either `name` or `guess`, in order of time."""

    def __init__(self, changes: list[LeaderChange]) -> None:
        self._changes = changes
        self.by_group: dict[str, str] = {}
        """The latest leader of each group. A system without shards has the group "", once it has had a leader."""
        self._successor: str | None = None
        self._heard_ns: dict[tuple[str, str], int] = {}
        """For each receiver and sender, the time of the latest delivery."""
        self._starters: deque[str] = deque(maxlen=_RECENT)

    @property
    def current(self) -> str | None:
        """The latest leader, also during an election. Before the first one is clear, the likeliest."""
        if self._changes:
            return self._changes[-1].peer
        return max(self._starters, key=self._starters.count, default=None)

    def take_successor(self) -> str | None:
        """Return the leader if it has replaced another one since the previous call."""
        successor = self._successor
        self._successor = None
        return successor

    def _add(self, change: LeaderChange) -> None:
        previous = self.by_group.get(change.group)
        if previous != change.peer:
            self._changes.append(change)
            self.by_group[change.group] = change.peer
            self._successor = self._successor if previous is None else change.peer

    def name(self, peer: str | None, at_ns: int, group: str = "") -> None:
        """Take an answer of the user's function. None means that it knows no leader."""
        if peer is not None:
            self._add(LeaderChange(at_ns, peer, is_guess=False, group=group))

    def guess(self, source: str, target: str, sent_at_ns: int, at_ns: int) -> None:
        """Take a message that was delivered from one server to another."""
        heard_ns = self._heard_ns.get((source, target))
        self._heard_ns[target, source] = at_ns
        if heard_ns is not None and sent_at_ns - heard_ns <= _ANSWER_NS:
            return
        self._starters.append(source)
        if self._starters.count(source) >= _NEEDED:
            # A peer that was paused reads its messages late, so their times may go back.
            change_ns = max([at_ns, *[change.at_ns for change in self._changes[-1:]]])
            self._add(LeaderChange(change_ns, source, is_guess=True))
