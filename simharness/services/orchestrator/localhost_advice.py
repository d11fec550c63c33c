"""Explain a refused connection to `localhost`. Each peer is a machine of its own, which new users often miss."""

from collections.abc import Mapping
from typing import Any

from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.orchestrator.replica import Replica


def with_localhost_advice(failure: Mapping[str, Any], peer: str, replicas: Mapping[str, Replica]) -> Mapping[str, Any]:
    """Add `advice` to a failure event of `peer` if `localhost` has refused it at a port on which another peer listens."""
    for port in replicas[peer].host.refused_local_ports:
        if _listens_on(replicas[peer], port):  # it has only connected to itself too early
            continue
        for other, replica in replicas.items():
            if _listens_on(replica, port):
                advice = f"localhost:{port} refused a connection, but {other} listens on that port. Connect to `{other}:{port}`"
                if peer == TEST_PEER:
                    advice += f", or pass `ports=[{port}]` to that service"
                return {**failure, "advice": advice}
    return failure


def _listens_on(replica: Replica, port: int) -> bool:
    return replica.host is not None and any(port == open_port for _, open_port in replica.host.listening)
