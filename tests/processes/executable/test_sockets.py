"""Socket calls of executables that the probes cannot compare with Linux, as most need a second machine."""

import socket

import pytest

from simharness.simulator.scenario.faults.peers import PeerKill
from tests.processes.executable.support import needs, python, run, shell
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


SEND_DATAGRAMS = """
import errno, socket, struct, time
IP_PKTINFO, IP_MTU_DISCOVER, IP_PMTUDISC_DO, UDP_SEGMENT = 8, 10, 2, 103
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.connect(("b", 53))
time.sleep(1)

def send(size, *control):
    try:
        print(sock.sendmsg([bytes(size)], control))
    except OSError as error:
        print(errno.errorcode[error.errno])

send(1_473, (socket.IPPROTO_IP, socket.IP_TOS, b"\\2"), (socket.IPPROTO_IP, socket.IP_TTL, struct.pack("i", 9)))
sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DO)
send(1_473)
send(1_473, (socket.IPPROTO_UDP, UDP_SEGMENT, struct.pack("H", 1_472)))
send(1_473, (socket.IPPROTO_UDP, UDP_SEGMENT, struct.pack("H", 1_473)))
send(1, (socket.IPPROTO_IP, IP_PKTINFO, struct.pack("i4s4x", 0, socket.inet_aton("127.0.0.1"))))
send(1, (socket.IPPROTO_IP, IP_PKTINFO, struct.pack("i8x", socket.if_nametoindex("lo"))))
"""
RECEIVE_DATAGRAMS = """
import socket, struct
IP_PKTINFO, IP_RECVTTL = 8, 12
sock = socket.socket(type=socket.SOCK_DGRAM)
for option in (IP_PKTINFO, IP_RECVTTL, socket.IP_RECVTOS):
    sock.setsockopt(socket.IPPROTO_IP, option, 1)
sock.bind(("", 53))
own_address = socket.inet_aton(socket.gethostbyname("b"))
while True:
    data, control, _, _ = sock.recvmsg(2_000, 256)
    info, hop_limit, traffic_class = [content for _, _, content in control]
    assert struct.unpack("i4s4s", info) == (socket.if_nametoindex("eth0"), own_address, own_address)
    print(len(data), *struct.unpack("i", hop_limit), *traffic_class, flush=True)
"""


def test_control_messages_between_two_machines() -> None:
    """Their link has an MTU of 1,500 bytes, and the loopback interface does not lead to it."""
    ran = run({"a": python("-S", "-c", SEND_DATAGRAMS), "b": python("-S", "-c", RECEIVE_DATAGRAMS)})
    assert ran.printed("a") == ["1473", "EMSGSIZE", "1473", "EINVAL", "EINVAL", "ENETUNREACH"]
    assert sorted(ran.printed("b")) == ["1 64 0", "1472 64 0", "1473 9 2"]


LIST_SOCKETS = """
import os, psutil, socket
server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
datagrams.bind(("::1", 53))
client = socket.create_connection(("127.0.0.1", 80), source_address=("", 1234))
accepted, _ = server.accept()
socket.create_server(("", 81)).close()
for found in psutil.net_connections("all"):
    print(*found.laddr, *found.raddr, found.status, found.pid == os.getpid())
"""


@pytest.mark.slow
@needs(packages=("psutil",))
def test_psutil_lists_the_sockets_of_the_peer_and_no_others() -> None:
    with socket.create_server(("127.0.0.1", 0)):
        ran = run({"a": python("-c", LIST_SOCKETS)})
    assert sorted(ran.printed()) == [
        "127.0.0.1 1234 127.0.0.1 80 ESTABLISHED True",
        ":: 80 LISTEN True",
        "::1 53 NONE True",
        "::ffff:127.0.0.1 80 ::ffff:127.0.0.1 1234 ESTABLISHED True",
    ]
