"""The helpers of the `confirm.py` scripts start real servers, and stop them again."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from threading import Barrier

import pytest

from properties.real import real_servers
from properties.real.real_servers import HOST, concurrently, free_port, serve
from simharness.processes.tracer.shared.installed import find_installed


@pytest.mark.parametrize("name", ["redis", pytest.param("postgres", marks=pytest.mark.slow)])
def test_a_server_listens_only_inside_its_block(name: str) -> None:
    if not find_installed("redis-server" if name == "redis" else name):
        pytest.skip(f"needs {name}")
    with getattr(real_servers, name)() as port, pytest.raises(RuntimeError, match="in use"), serve(["true"], port):
        pass
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((HOST, port))


def test_a_failed_start_shows_the_output() -> None:
    server = serve(["sh", "-c", "echo $REASON"], free_port(), env={"REASON": "no database"})
    with pytest.raises(RuntimeError, match="no database"), server:
        pass


def test_calls_overlap() -> None:
    barrier = Barrier(2, timeout=60)
    assert sorted(concurrently(barrier.wait, barrier.wait)) == [0, 1]


_WAITS_FOR_ITS_SERVER = """
import os
from real_servers import concurrently, serve
with serve(["sleep", "120"]) as server:
    # Python aborts if a daemon thread is still inside `print` at exit.
    concurrently(lambda: os.write(1, b"%d\\n" % server.pid) and server.wait())
"""


def test_sigterm_stops_the_servers() -> None:
    command, directory = [sys.executable, "-c", _WAITS_FOR_ITS_SERVER], Path(real_servers.__file__).parent
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as script:
        assert script.stdout is not None
        server = int(script.stdout.readline())
        script.terminate()
        assert script.wait(60) == 128 + signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        os.kill(server, 0)
