"""Name the leader of each group from what the members say about themselves.

A leader that is isolated or paused may still claim its role after the others have elected a new one.
So the leader is the member whose claim is the newest.
"""

from simharness.processes.shared.service_events import LEADER_NAMED
from simharness.services.guest.peer_channel import record


class LeaderClaims:
    """Records each change of one group's leader as a `LeaderNamed` event, for the nemesis and the report."""

    def __init__(self, group: str) -> None:
        self._group_field = {"group": group} if group else {}
        self._claimants: list[str] = []
        """The members whose latest answer was yes, in the order in which they began to say so."""
        self._leader: str | None = None

    def add_answer(self, member: str, *, is_leader: bool) -> None:
        """Take a member's answer. It stands until that member answers again."""
        if not is_leader:
            self._claimants = [claimant for claimant in self._claimants if claimant != member]
            if member == self._leader:
                self._name(None)
            return
        if member not in self._claimants:
            self._claimants.append(member)
        if member == self._claimants[-1] and member != self._leader:
            self._name(member)

    def _name(self, leader: str | None) -> None:
        self._leader = leader
        record(LEADER_NAMED, leader=leader, **self._group_field)
