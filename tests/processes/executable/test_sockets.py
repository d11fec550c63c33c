"""Interrupted and non-blocking socket calls of executables."""

from simharness.simulator.scenario.mutations import PeerKill
from tests.processes.executable.support import python, run, shell
from tests.processes.running import S

INTERRUPTED_CONNECT = """
import _signal, _socket, errno, time
address = _socket.gethostbyname("b"), 80
time.sleep(2)
_signal.signal(_signal.SIGALRM, lambda *_: None)
_signal.alarm(1)
print(errno.errorcode[_socket.socket().connect_ex(address)])
"""


def test_poll_sees_the_result_of_an_interrupted_connect() -> None:
    """Python polls the socket after EINTR."""
    peers = {"a": python("-S", "-c", INTERRUPTED_CONNECT), "b": shell("sleep 9")}
    assert run(peers, seconds=200, mutations=(PeerKill(at_ns=S, peer="b"),)).printed() == ["ETIMEDOUT"]


PARTIAL_DATA = """
import socket, time
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
client.send(b"ab")
time.sleep(1)
print(server.accept()[0].recv(3, socket.MSG_WAITALL | socket.MSG_DONTWAIT))
"""


def test_dontwait_overrides_waitall() -> None:
    assert run({"a": python("-S", "-c", PARTIAL_DATA)}).printed() == ["b'ab'"]
