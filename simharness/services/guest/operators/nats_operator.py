"""The operator of a JetStream cluster. It reads the monitoring port, and sends requests of the JetStream API.

Sources: the pages "Monitoring", "JetStream wire API reference" and "Client protocol" of the NATS documentation.
"""

import json
import random
import socket
from typing import Any

from simharness.services.guest.operators.json_http import TIMEOUT_SECONDS, JsonHttp
from simharness.services.guest.workloads.calls import Refused, action
from simharness.services.guest.workloads.status import Status
from simharness.services.system.equipment import NATS_MONITORING_PORT


class NatsOperator:
    """Asks one server."""

    def __init__(self, member: str) -> None:
        self._member = member
        self._http: JsonHttp | None = None

    def close(self) -> None:
        """Close the connection."""
        if self._http is not None:
            self._http.close()

    def status(self) -> list[Status]:
        """Return whom this server follows in the group of the metadata, and in each replicated stream."""
        self._http = self._http or JsonHttp(self._member, NATS_MONITORING_PORT)
        _, reply = self._http.request("/jsz?accounts=true&streams=true")
        if "meta_cluster" not in reply:
            raise Refused("JetStream has not started")
        groups = {"$meta": reply["meta_cluster"]}
        for account in reply.get("account_details", ()):
            for stream in account.get("stream_detail", ()):
                if "cluster" in stream:
                    groups[f"{account['name']}/{stream['name']}".removeprefix("$G/")] = stream["cluster"]
        leaders = {group: cluster.get("leader") for group, cluster in groups.items()}
        return [
            Status(group=group, is_leader=leader == self._member, follows=None if leader == self._member else leader)
            for group, leader in leaders.items()
        ]

    def _request(self, subject: str) -> Any:
        with (
            socket.create_connection((self._member, 4222), TIMEOUT_SECONDS) as connection,
            connection.makefile("rb") as lines,
        ):
            inbox = f"_INBOX.operator.{random.getrandbits(64)}"
            options = json.dumps({"verbose": False, "headers": True, "no_responders": True})
            connection.sendall(
                f"CONNECT {options}\r\nSUB {inbox} 1\r\nPUB $JS.API.{subject} {inbox} 0\r\n\r\n".encode()
            )
            for line in lines:
                if line.startswith((b"-ERR", b"HMSG")):  # no permission, or no responder
                    raise Refused(line.decode().strip() if line.startswith(b"-") else "no server has the leader")
                if line.startswith(b"MSG"):
                    reply = json.loads(lines.readline())
                    if "error" in reply:
                        raise Refused(reply["error"].get("description"))
                    return reply
        raise ConnectionError("the server has closed the connection")

    def _choose(self, subject: str, field: str) -> str:
        names = self._request(subject).get(field)
        if not names:
            raise Refused(f"there are no {field}")
        return str(random.choice(names))  # noqa: S311  # seeded

    @action
    def step_down_stream(self) -> None:
        """Make the leader of a stream hand over."""
        self._request(f"STREAM.LEADER.STEPDOWN.{self._choose('STREAM.NAMES', 'streams')}")

    @action
    def step_down_consumer(self) -> None:
        """Make the leader of a consumer hand over."""
        stream = self._choose("STREAM.NAMES", "streams")
        self._request(f"CONSUMER.LEADER.STEPDOWN.{stream}.{self._choose(f'CONSUMER.NAMES.{stream}', 'consumers')}")
