"""The operator of etcd. It uses the JSON gateway, which all versions from 3.0 on have.

Sources: etcd's "Maintenance" and "Runtime reconfiguration" guides, and its `rpc.proto`.
"""

import json
import random
import zlib
from http import HTTPStatus
from typing import Any, Final

from simharness.services.guest.operators.json_http import JsonHttp
from simharness.services.guest.workloads.calls import Refused, action
from simharness.services.guest.workloads.status import Status

_ALL_KEYS: Final = {"key": "AA==", "range_end": "AA==", "serializable": True}
_MAX_HASHED_KEYS: Final = 500
_OLD_PREFIXES: Final = {"3.0": "v3alpha", "3.1": "v3alpha", "3.2": "v3alpha", "3.3": "v3beta"}
_REJECTED_CHANGES: Final = ("unhealthy cluster", "not enough started members")
"""etcd checks these before it proposes a change of members."""


class EtcdOperator:
    """Asks one member of etcd."""

    def __init__(self, member: str) -> None:
        self._member = member
        self._http = JsonHttp(member, 2379)
        version = str(self._http.request("/version")[1].get("etcdserver"))
        self._prefix = _OLD_PREFIXES.get(version.rpartition(".")[0], "v3")
        self._names: dict[str, str] = {}
        """The name of each member, by its id."""
        self._own_term = 0
        """A term in which this member has certainly led."""

    def close(self) -> None:
        """Close the connection."""
        self._http.close()

    def _post(self, path: str, **body: object) -> Any:
        status, reply = self._http.request(f"/{self._prefix}/{path}", body)
        if status == HTTPStatus.OK:
            return reply
        message = reply.get("error") or reply.get("message") or f"status {status}"
        is_rejected = status < HTTPStatus.INTERNAL_SERVER_ERROR and status != HTTPStatus.REQUEST_TIMEOUT
        raise (Refused if is_rejected or any(text in message for text in _REJECTED_CHANGES) else ConnectionError)(
            message
        )

    def _members(self) -> list[Any]:
        return list(self._post("cluster/member/list")["members"])

    def _leader(self, status: Any) -> str | None:
        leader_id = status.get("leader")
        if leader_id and leader_id not in self._names:
            self._names |= {member["ID"]: member["name"] for member in self._members() if member.get("name")}
        return self._names.get(leader_id)

    def status(self) -> Status:
        """Return the member's role and term, and a hash of its own copy of the keys."""
        status = self._post("maintenance/status")
        keys = self._post("kv/range", **_ALL_KEYS, limit=_MAX_HASHED_KEYS)
        is_leader = status.get("leader") == status["header"]["member_id"]
        term = int(status["raftTerm"])
        return Status(
            is_leader=is_leader,
            follows=None if is_leader else self._leader(status),
            term=term if not is_leader or self._leads_in(term) else None,
            revision=int(keys["header"]["revision"]),
            digest=f"{zlib.crc32(json.dumps([keys.get('count'), keys.get('kvs')], sort_keys=True).encode()):08x}",
        )

    def _leads_in(self, term: int) -> bool:
        """Ask Raft itself, because the status has the term of the last applied entry. A new leader's is older."""
        if term != self._own_term:
            raft = self._http.request("/debug/vars")[1].get("raft.status") or {}
            if raft.get("raftState") == "StateLeader":
                self._own_term = raft["term"]
        return term == self._own_term

    @action
    def compact(self) -> None:
        """Discard the history up to the latest revision, or nearly."""
        revision = int(self._post("maintenance/status")["header"]["revision"])
        self._post("kv/compaction", revision=max(1, revision - random.choice((0, 0, 0, 3))))  # noqa: S311  # seeded

    @action
    def defragment(self) -> None:
        """Rewrite this member's database file."""
        self._post("maintenance/defragment")


class EtcdClusterOperator(EtcdOperator):
    """Also hands over the lead."""

    @action
    def take_lead(self) -> None:
        """Ask the leader to hand over to this member."""
        status = self._post("maintenance/status")
        leader = self._leader(status)
        if leader in (None, self._member):
            raise Refused("this member has no other leader")
        at_leader = type(self)(str(leader))
        try:
            at_leader._post("maintenance/transfer-leadership", targetID=status["header"]["member_id"])  # noqa: SLF001  # an instance of this class
        finally:
            at_leader.close()


class EtcdOperatorWithMembers(EtcdClusterOperator):
    """Also removes and adds members."""

    def _id_of(self, member: str) -> str | None:
        self._post("kv/range", key="AA==")  # a linearizable read, after which this member's list is up to date
        return next((each["ID"] for each in self._members() if _peer_url(member) in each["peerURLs"]), None)

    def remove_member(self, member: str) -> None:
        """Remove a member, unless it is gone already."""
        if member_id := self._id_of(member):
            self._post("cluster/member/remove", ID=member_id)

    def add_member(self, member: str) -> None:
        """Announce a member, unless that has happened already."""
        if self._id_of(member) is None:
            self._post("cluster/member/add", peerURLs=[_peer_url(member)])


def _peer_url(member: str) -> str:
    return f"http://{member}:2380"
