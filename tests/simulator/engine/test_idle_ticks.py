"""The engine skips the ticks that a host has declared idle."""

import pytest

from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.host import ScheduleTimer, Send
from simharness.simulator.hosts.idle_ticks import IdleTicks
from simharness.simulator.network.link_network import LinkNetwork
from simharness.simulator.scenario.faults.peers import ClockOffset, PeerKill, PeerPause, PeerResurrect
from simharness.simulator.scenario.scenario import MeshDecl
from tests.simulator.engine.scripted import MS, Log, ScriptedKind, disks_of, scenario


class Sleepy(ScriptedKind):
    """Its host has ten ticks, at 3.7 ms and then every 10 ms. It has nothing to do before 80 ms."""

    uses_wall_clock = True

    def new(self, context):
        host = super().new(context)
        host.idle_ticks = self.idle = IdleTicks()
        self.idle.until_ns = 80 * MS
        return host


@pytest.mark.parametrize(
    ("mutations", "called_ms", "skipped"),
    [
        ((), [3, 83, 93], 7),
        ((PeerPause(at_ns=20 * MS, peer="a", duration_ns=20 * MS),), [3, 43, 83, 93], 4),
        ((PeerKill(at_ns=20 * MS, peer="a"), PeerResurrect(at_ns=45 * MS, peer="a")), [3, 55, 85, 95], 2),
        ((ClockOffset(at_ns=60 * MS, peer="a", offset_ns=MS),), [3, 64, 74, 84, 94], 5),
    ],
)
def test_which_ticks_are_skipped(mutations, called_ms: list[int], skipped: int) -> None:
    """Ticks that a pause suppresses do not count as skipped. A new instance has its own count."""
    calls = []
    kind = Sleepy(lambda host, now_ns: calls.append(now_ns // MS) or ())
    script = scenario("a", mutations=mutations)
    Engine(script, network=LinkNetwork(script), kinds={"scripted": kind}, disks=disks_of(script), sink=Log()).run()
    assert (calls, kind.idle.skipped) == (called_ms, skipped)


@pytest.mark.parametrize(
    "action", [lambda host: Send("b" if host.id == "a" else "a", b""), lambda host: ScheduleTimer(10 * MS, 1)]
)
def test_a_message_or_timer_ends_the_idle_time(action) -> None:
    """It may have moved a deadline, and the host need not think of that."""
    hosts = {}
    kind = Sleepy(lambda host, now_ns: (action(hosts.setdefault(host.id, host)),) if host.ticks == 1 else ())
    script = scenario("a", "b", meshes=(MeshDecl(),))
    Engine(script, network=LinkNetwork(script), kinds={"scripted": kind}, disks=disks_of(script), sink=Log()).run()
    assert [host.ticks for host in hosts.values()] == [10, 10]


@pytest.mark.parametrize("wrong", [None, 0.5e9])
def test_a_deadline_is_an_integer(wrong) -> None:
    with pytest.raises(TypeError, match="until_ns must be an integer"):
        IdleTicks().until_ns = wrong
