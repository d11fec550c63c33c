"""Guarantees of packages from PyPI, tested under faults. The packages run unmodified."""

from typing import Any

from hypothesis import strategies as st

from properties.real.libraries.checks import acknowledged_numbers_are_kept, each_number_once, one_entry_per_place
from properties.real.libraries.known_bugs import known_bug, needs
from properties.real.libraries.servers import REDIS, SENTINEL_GROUP, client, cluster
from simharness import EventCount, SimulationMachine, after_events, fault, faults, ints, links, meshes
from simharness.simulator.scenario.scenario import Scenario


def programs(module: str, *args: str, peers: int = 3, **options: Any) -> st.SearchStrategy[Scenario]:
    """Peers that run a program of this folder with the given arguments."""
    return meshes(
        "program", peers=peers, config={"entry": f"properties.real.libraries.{module}:main", "args": [*args]}, **options
    )


_SLOW_LINKS = links(latency_ms=ints(1, 50), bandwidth_bps=ints(2_000_000, 10_000_000))


@needs("pysyncobj")
@known_bug("one_entry_per_place", name="members apply different entries")
class PysyncobjKeepsEntries(SimulationMachine):
    """PySyncObj: all members apply the same entries in the same order, whatever restarts, pauses or is cut off."""

    scenarios = programs("ledger", "1", link=_SLOW_LINKS)
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause, fault.Restart, after_events("Acknowledged"))
    assertions = (one_entry_per_place,)
    max_duration_ms = 8_000


@needs("pysyncobj>=0.3.17")  # a run of 0.3.15 takes minutes
class PysyncobjKeepsManyEntries(PysyncobjKeepsEntries):
    """PySyncObj: the same when entries come ten at a time."""

    scenarios = programs("ledger", link=_SLOW_LINKS)


class PysyncobjKeepsSnapshots(PysyncobjKeepsEntries):
    """PySyncObj: the same when members write snapshots and shorten their journals."""

    scenarios = programs("ledger", "5", "100", "snapshots", link=_SLOW_LINKS)


@needs("kademlia")
@known_bug("event_kind=Stranded", name="kademlia_stranded")
class KademliaFindsItsNetwork(SimulationMachine):
    """kademlia: a node can publish again within 40 s of the last fault."""

    scenarios = programs("directory")
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause)
    assertions = (EventCount(event_kind="Stranded", max=0),)
    max_duration_ms = 15_000
    quiet_ms = 60_000


@needs("kademlia")
@known_bug("event_kind=SetRaised", name="kademlia_set_raises")
class KademliaSetDoesNotRaise(SimulationMachine):
    """kademlia: `set` returns whether it has stored the value, under all network faults."""

    scenarios = programs("directory")
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause)
    assertions = (EventCount(event_kind="SetRaised", max=0),)
    quiet_ms = 10_000


@needs("amqtt")
@known_bug("event_kind=MessageLost", name="amqtt_lost")
class AmqttDeliversQos1(SimulationMachine):
    """amqtt: a subscriber with a lasting session misses no message of QoS 1 when connections break."""

    scenarios = programs("news")
    faults = faults(fault.Partition, fault.Heal, fault.LatencySpike)
    assertions = (EventCount(event_kind="MessageLost", max=0),)
    quiet_ms = 10_000


@needs("redis")
@known_bug("event_kind=LostUpdate", name="redis_lock")
class RedisLockIsExclusive(SimulationMachine):
    """redis-py: no other client changes the register while one holds the lock."""

    scenarios = cluster(redis=REDIS, a=client("locking"), b=client("locking"))
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause)
    assertions = (EventCount(event_kind="LostUpdate", max=0),)


@needs("redis")
@known_bug("acknowledged_numbers_are_kept", name="redis_sentinel")
class SentinelKeepsWrites(SimulationMachine):
    """Redis Sentinel: a write that the master has acknowledged survives a failover."""

    scenarios = cluster(**SENTINEL_GROUP, client=client("failover"))
    faults = faults(fault.Partition, fault.Heal)
    assertions = (acknowledged_numbers_are_kept,)
    max_duration_ms = 8_000
    quiet_ms = 4_000


@needs("raftos")
@known_bug("each_number_once", name="two leaders of four members")
class RaftosNumbersAreUnique(SimulationMachine):
    """raftos: a cluster of four members hands out each number once."""

    scenarios = programs("tickets", peers=4)
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause, fault.LatencySpike)
    assertions = (each_number_once,)


@needs("aiohttp")
class AiohttpAnswersTheRequest(SimulationMachine):
    """aiohttp: an answer belongs to its request, also after timeouts and on reused connections."""

    scenarios = programs("counting")
    faults = faults(
        fault.Partition,
        fault.Heal,
        fault.PeerKill,
        fault.PeerResurrect,
        fault.PeerPause,
        fault.ProcessExit,
        fault.LatencySpike,
    )
    assertions = (EventCount(event_kind="WrongAnswer", max=0),)
    max_examples = 20


@needs("websockets")
class WebsocketsKeepOrder(SimulationMachine):
    """websockets: what one client sends reaches another in order and once, across reconnects."""

    scenarios = programs("chat")
    faults = faults(fault.Partition, fault.Heal, fault.PeerPause, fault.LatencySpike)
    assertions = (EventCount(event_kind="OutOfOrder", max=0),)
    max_examples = 20
