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
