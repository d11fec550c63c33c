"""The operator of a JetStream cluster. It reads the monitoring port, and sends requests of the JetStream API.

Sources: the pages "Monitoring", "JetStream wire API reference" and "Client protocol" of the NATS documentation.
"""

import json
import random
import socket
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from simharness.services.guest.workloads.calls import Refused, action
from simharness.services.guest.workloads.status import Status
from simharness.services.system.definitions import Service
from simharness.services.system.operators.json_http import TIMEOUT_SECONDS, JsonHttp
from simharness.services.system.settings import Threshold

_MONITORING_PORT: Final = 8222
_MONITORING_FLAGS: Final = ("-m", "--m", "-http_port", "--http_port", "-ms", "--ms", "-https_port", "--https_port")
_CONFIG_FLAGS: Final = ("-c", "--c", "-config", "--config")
_JETSTREAM_FLAGS: Final = ("-js", "--js", "-jetstream", "--jetstream")
_CONFIG_FILE: Final = "thresholds.conf"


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
        self._http = self._http or JsonHttp(self._member, _MONITORING_PORT)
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


def _with_words(service: Service, *words: str) -> Service:
    assert not callable(service.command)  # a threshold gets the service of one replica
    return replace(service, command=(*service.command, *words))


def _with_catch_up_limit(service: Service, limit: object) -> Service:
    write = (
        "sh",
        "-c",
        f"# write {_CONFIG_FILE}\necho 'jetstream {{ max_outstanding_catchup: {limit} }}' > {_CONFIG_FILE}",
    )
    return _with_words(replace(service, setup=(*service.setup, write)), f"--config={_CONFIG_FILE}")


_THRESHOLDS: Final = (
    Threshold(
        "--http_port",
        [_MONITORING_PORT],
        lambda service, port: _with_words(service, f"--http_port={port}"),
        (*_MONITORING_FLAGS, *_CONFIG_FLAGS),
        is_always_set=True,
    ),
    Threshold("max_outstanding_catchup", (4096, 256), _with_catch_up_limit, _CONFIG_FLAGS),
)


def equip(service: Service, flags: Sequence[str]) -> Service:
    """Add the operator and the thresholds to a JetStream cluster."""
    if service.replicas == 1 or not any(flag in _JETSTREAM_FLAGS for flag in flags):
        return service
    return replace(service, operator=NatsOperator, thresholds=_THRESHOLDS)
