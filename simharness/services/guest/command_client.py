"""The test peer's side of `world.run`. `processes/tracer/shared/command_server.py` describes the protocol."""

import json
import socket
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from subprocess import CompletedProcess
from typing import Final

from simharness.processes.tracer.shared.command_server import RETURN_CODE_HEADER, STDOUT_LENGTH_HEADER
from simharness.services.shared.commands import COMMAND_PORT
from simharness.support.errors import ArgumentError

_CONNECT_SECONDS: Final = 5
_KEEPALIVE_SECONDS: Final = 5


def run_command(service: str, name: str, extra_words: Sequence[str]) -> CompletedProcess[str]:
    """Run a command on one replica of a service, and wait for its end.

    Raises:
        OSError: If the service is unreachable, or goes down meanwhile.
    """
    with closing(HTTPConnection(service, COMMAND_PORT, timeout=_CONNECT_SECONDS)) as connection:
        connection.connect()
        _wait_while_peer_is_up(connection.sock)
        connection.request("POST", f"/{name}", json.dumps(extra_words).encode())
        with connection.getresponse() as response:
            output = response.read()
    if response.status == HTTPStatus.NOT_FOUND:
        rule = f"the scenario file gives {service} no such command. Run pytest again to replace the file"
        raise ArgumentError(f"world.run({name!r})", rule)
    stdout_length = int(response.headers[STDOUT_LENGTH_HEADER])
    return CompletedProcess(
        args=[name, *extra_words],
        returncode=int(response.headers[RETURN_CODE_HEADER]),
        stdout=output[:stdout_length].decode(errors="replace"),
        stderr=output[stdout_length:].decode(errors="replace"),
    )


def _wait_while_peer_is_up(connection: socket.socket) -> None:
    """Replace the timeout by keepalive probes. A command may take long, but a rebooted machine never answers."""
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_SECONDS)
