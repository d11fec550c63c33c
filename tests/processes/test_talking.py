"""Programs talk over the simulated network, with the standard library as it is."""

import pytest

from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, ProcessExit
from tests.processes.running import S, run


@pytest.mark.slow
def test_asyncio_streams() -> None:
    ran = run("talking:echo", peers=("a", "b", "c"), seconds=4)
    assert [line.split()[:2] for line in ran.printed("c")] == [["HELLO", "0"]] * 4
    assert not ran.failures()
    assert run("talking:echo", peers=("a", "b", "c"), seconds=4) == ran


@pytest.mark.slow
def test_a_cut_is_a_timeout_and_a_killed_server_refuses_nothing() -> None:
    """A partition looks like silence; a program that ended is refused at once; a restarted one answers again."""
    cut = (Partition(at_ns=2 * S, peers_a=("a",), peers_b=("b",)), Heal(at_ns=10 * S))
    assert "TimeoutError" in run("talking:echo", peers=("a", "b"), seconds=15, mutations=cut).printed("b")[2]
    ended = run("talking:echo", peers=("a", "b"), seconds=6, mutations=(ProcessExit(at_ns=2 * S + 1, peer="a"),))
    assert [line.split()[0] for line in ended.printed("b")][2:4] == ["ConnectionError", "ConnectionRefusedError"]
    killed = (PeerKill(at_ns=2 * S + 1, peer="a"), PeerResurrect(at_ns=3 * S, peer="a"))
    restarted = run("talking:echo", peers=("a", "b"), seconds=20, mutations=killed).printed("b")
    assert restarted[-1].startswith("HELLO")


def test_http_with_threads() -> None:
    ran = run("talking:http_requests", peers=("a", "b"))
    assert [line.split()[:3] for line in ran.printed("b")] == [["200", "/one", "for"], ["200", "/two", "for"]]


def test_xmlrpc() -> None:
    assert run("talking:remote_calls", peers=("a", "b")).printed("b") == ["1024"]


def test_blocking_https() -> None:
    ran = run("talking:secure_requests", peers=("a", "b"))
    assert ran.printed("b") == ["200 True", "SSLCertVerificationError"]


def test_tls_with_select() -> None:
    """What the other side has sent after the handshake is reported, and a long answer arrives as a whole."""
    assert run("talking:secure_selects", peers=("a", "b")).printed("b") == ["True"]


@pytest.mark.slow
def test_tls_over_asyncio_takes_the_same_time_in_each_run() -> None:
    """Keys and signatures are drawn by the real OpenSSL; their lengths must not show."""
    runs = [run("talking:secure_streams", peers=("a", "b")) for _ in range(2)]
    assert runs[0].printed("b") == ["True"]
    assert runs[0] == runs[1]


def test_datagrams() -> None:
    assert run("talking:datagrams", peers=("a", "b")).printed("b") == ["timed out 0.5", "b'I am b' True"]


def test_discovery() -> None:
    """A datagram to a multicast or broadcast address reaches all machines, also the sender."""
    ran = run("talking:discovery", peers=("a", "b", "c"))
    assert [ran.printed(peer) for peer in "abc"] == [["A B C a b c"]] * 3


def test_ipv6_sockets() -> None:
    """IPv6 sockets reach the IPv4 addresses of the machines. One with IPV6_V6ONLY is not reached there."""
    ran = run("talking:ipv6", peers=("a", "b"))
    assert (ran.printed("a"), ran.printed("b")) == (["::1"], ["True 2", "True 4", "True"])


def test_descriptors() -> None:
    lines = ["True", "['two', 'lines']", "nothing yet", "[] 1 2.0 b'x'", "b''"]
    assert run("talking:descriptors").printed() == lines


def test_unix_sockets() -> None:
    assert run("talking:unix_sockets").printed() == ["No such file or directory", "b'\\ncba' service True"]
