"""Tests for the plans of the nemesis. `tests/services/workloads/test_plans.py` runs most of them."""

import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from string import ascii_lowercase
from urllib.request import urlopen

import simharness as sim
from tests.services.apps import toy_store
from tests.services.apps.toy_cluster import Client
from tests.services.apps.workload_cases import CORRECT, FORGETFUL


def cluster(timeout_seconds, **options):
    command = f"python -m tests.services.apps.toy_cluster {timeout_seconds}"
    return sim.system(db=sim.service(command, replicas=3, ready="ready", **options))


class Adds(sim.workloads.Workload):
    calls = (sim.workloads.Call("add", ("value",)),)

    def step(self, client):
        client.add(client.unique_value())

    def finish(self, client):
        self.step(client)
        return True

    def judge(self, history):
        return None


@sim.test(cluster(1))
def fails_over_quickly(world):
    world.check_workload(Adds(), Client)


@sim.test(cluster(14))
def fails_over_slowly(world):
    world.check_workload(Adds(), Client)


@sim.test(cluster(1, restart="no"))
def is_corrupted(world):
    world.check_workload(Adds(), Client, faults=world.faults(sim.fault.DiskCorruption), recovery_seconds=3)


@sim.test(cluster(1, restart="no"))
def is_corrupted_everywhere(world):
    faults = world.faults(sim.fault.DiskCorruption, max_corrupted=3)
    world.check_workload(Adds(), Client, faults=faults, recovery_seconds=3)


@sim.test(cluster(1, power_loss=True, outage_errors=["exit status 1"]))
def loses_power(world):
    world.check_workload(Adds(), Client, faults=world.faults(sim.fault.Restart, sim.fault.ProcessExit))


@sim.test(cluster(1, restart="no"))
def has_its_only_member_corrupted(world):
    faults = world.faults(sim.fault.DiskCorruption, services=["db-1"])
    world.check_workload(Adds(), Client, members=["db-1"], faults=faults, recovery_seconds=3)


def check_wrong_member(world, read_wrongly):
    """The client keeps the set itself. After its corruption, db-1 answers with `read_wrongly`."""
    values = []

    class Reader:
        def __init__(self, member):
            self.member = member

        def add(self, value):
            values.append(value)

        def read_all(self):
            return read_wrongly() if self.member == "db-1" and world.events("FileCorrupted") else list(values)

    @contextmanager
    def corruption():
        Client("db-1").add(1)
        yield
        world.inject(sim.fault.DiskCorruption(peer="db-1", duration_ns=sim.NS_PER_S))
        time.sleep(2)

    world.check_workload(sim.workloads.Set(), Reader, faults=corruption(), seconds=1, recovery_seconds=20)


@sim.test(cluster(1, restart="no"))
def lacks_data_and_reads_slowly(world):
    check_wrong_member(world, lambda: time.sleep(6) or [])


@sim.test(cluster(1, restart="no"))
def lacks_data_and_then_refuses(world):
    answers = [[]]

    def read():
        if not answers:
            raise ConnectionRefusedError
        return answers.pop()

    check_wrong_member(world, read)


class Slow(sim.fault.ServiceFault, frozen=True):
    has_effect: bool
    drawn_from = {"has_effect": (False, True)}

    def apply(self, world):
        time.sleep(4)
        return self.has_effect


@sim.test(cluster(1))
def has_a_slow_fault(world):
    world.check_workload(Adds(), Client, faults=world.faults(Slow))


class SlowReader(toy_store.Client):
    """Its read takes longer with each element, as if it fetched them one by one."""

    def read_all(self):
        values = super().read_all()
        time.sleep(len(values) / 12)
        return values


@sim.test(CORRECT)
def reads_slowly(world):
    world.check_workload(sim.workloads.Set(), SlowReader)


class Poster:
    def __init__(self, member):
        self.member = member

    def add(self, value):
        with closing(HTTPConnection(self.member)) as connection:
            connection.request("POST", "/", b"%d" % value)
            connection.getresponse()  # any status will do


WEB = sim.system(web=sim.service("python -m http.server 80", ready=80))


@sim.test(WEB)
def asks_for_each_letter(world):
    with world.faults(sim.fault.ConnectionReset):
        for letter in ascii_lowercase:
            with suppress(OSError):
                urlopen(f"http://web/{letter}")


@sim.test(WEB)
def is_restarted(world):
    world.check_workload(Adds(), Poster, faults=world.faults(sim.fault.Restart, down_ms=3_500))


@sim.test(FORGETFUL)
def forgets(world):
    faults = world.faults(sim.fault.Restart, sim.fault.PeerPause)
    world.check_workload(sim.workloads.Set(), toy_store.Client, faults=faults, recovery_seconds=3)
