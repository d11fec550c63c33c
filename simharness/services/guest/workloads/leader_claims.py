"""Name the leader from the answers of the client's `is_leader`.

A leader that is isolated or paused may still claim its role after the others have elected a new one.
So the leader is the member whose claim is the newest.
"""

import threading

from simharness.processes.shared.service_events import LEADER_NAMED
from simharness.services.guest.peer_channel import record
from simharness.services.guest.workloads.client_class import IS_LEADER
from simharness.services.guest.workloads.connection import Connection


class LeaderClaims:
    """Records each change of leader as a `LeaderNamed` event, for the nemesis and the report."""

    def __init__(self) -> None:
        self._claimants: list[str] = []
        """The members whose latest answer was yes, in the order in which they began to say so."""
        self._leader: str | None = None
        self._lock = threading.Lock()

    def ask(self, connection: Connection) -> None:
        """Ask one member. Each member may be asked from its own thread.

        Raises:
            NoResultError: If it does not answer. Its previous answer then stands.
        """
        is_leader = connection.call(IS_LEADER)
        with self._lock:
            self._add_answer(connection.member, is_leader=bool(is_leader))

    def _add_answer(self, member: str, *, is_leader: bool) -> None:
        if not is_leader:
            self._claimants = [claimant for claimant in self._claimants if claimant != member]
            if member == self._leader:
                self._leader = None
                record(LEADER_NAMED, leader=None)
            return
        if member not in self._claimants:
            self._claimants.append(member)
        if member == self._claimants[-1] and member != self._leader:
            self._leader = member
            record(LEADER_NAMED, leader=member)
