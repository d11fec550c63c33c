"""Test functions with workloads. `tests/services/workloads/test_runs.py` runs them."""

import json
import time
from contextlib import contextmanager, nullcontext, suppress
from functools import partial, wraps

from hypothesis import assume, settings
from hypothesis import strategies as st

import simharness as sim
from tests.services.apps.toy_store import LEASE_SECONDS, AsyncClient, Client

_COMMAND = "python -m tests.services.apps.toy_store"
CORRECT = sim.system(db=sim.service(_COMMAND, ready="ready"))
FORGETFUL = sim.system(db=sim.service(f"{_COMMAND} forgets", ready="ready"))
THREE = sim.system(db=sim.service(_COMMAND, ready="ready", replicas=3))


class UniqueTokens(sim.workloads.Workload):
    calls = (sim.workloads.Call("next_token", returns=int),)

    def step(self, client):
        client.next_token()

    def finish(self, client):
        client.next_token()
        return True  # the member is up to date

    def judge(self, history):
        first_with = {}
        for operation in history:
            if operation.is_ok and first_with.setdefault(operation.result, operation) is not operation:
                proof = (first_with[operation.result], operation)
                return sim.checks.Judgement("Fail", "a token is given out twice", proof)
        return sim.checks.Judgement("Pass", "all tokens differ")


_REGISTER = sim.workloads.Register(keys=range(6))  # the first writes after a loss cannot hide it on all keys
WORKLOADS = {
    "own": (UniqueTokens(), Client),
    "register": (_REGISTER, Client),
    "async": (_REGISTER, AsyncClient),
    "set": (sim.workloads.Set(), Client),
    "queue": (sim.workloads.Queue(in_order=True), Client),
    "lock": (sim.workloads.Lock(LEASE_SECONDS), Client),
    "watch": (sim.workloads.Watch(), Client),
    "list-append": (sim.workloads.ListAppend("strict serializable"), Client),
}


@contextmanager
def restart_at_the_end(world):
    yield
    world.restart("db", down_seconds=1)
    time.sleep(2)


@sim.test(CORRECT, name=st.just(""))
def restarts_correct(world, name):
    world.check_workload(*WORKLOADS[name], faults=restart_at_the_end(world), seconds=2, timeout_seconds=1)


@sim.test(FORGETFUL, name=st.just(""))
def restarts_forgetful(world, name):
    options = {"seconds": 2, "timeout_seconds": 1, "recovery_seconds": 5}
    world.check_workload(*WORKLOADS[name], faults=restart_at_the_end(world), **options)


@sim.test(CORRECT)
def searches_correct(world, name):
    world.check_workload(*WORKLOADS[name])


@settings(max_examples=20)
@sim.test(FORGETFUL)
def searches_forgetful(world):
    world.check_workload(sim.workloads.Set(), Client, faults=world.faults(sim.fault.Restart), seconds=1)


class Pings(sim.workloads.Workload):
    calls = (sim.workloads.Call("read_all"),)

    def __init__(self, verdict=None):
        self.verdict = verdict

    def step(self, client):
        client.read_all()

    def finish(self, client):
        client.read_all()
        return True

    def judge(self, history):
        return self.verdict


class Elected(Client):
    """db-1 always claims to lead. db-2 also does, during its second second."""

    began = None

    def __init__(self, member):
        super().__init__(member)
        self.member = member
        Elected.began = Elected.began or time.monotonic()

    def is_leader(self):
        return self.member == "db-1" or (self.member == "db-2" and 1 < time.monotonic() - self.began < 2)


@sim.test(THREE)
def names_leaders(world):
    world.check_workload(Pings(), Elected)


@contextmanager
def outage(world, *, ends):
    world.kill("db")
    yield
    if ends:
        world.start("db")


class ReadsOnly(Client):
    """It refuses all writes, except during the warm-up."""

    is_broken = False

    def write(self, key, value):
        if self.is_broken:
            raise sim.workloads.Refused("read-only")
        super().write(key, value)


class CannotReconnect(Client):
    """Its first write after the warm-up fails, and so does the next `connect`."""

    is_broken = False

    def connect(self):
        if CannotReconnect.is_broken:
            CannotReconnect.is_broken = False
            raise ConnectionRefusedError
        self.session = self.socket

    def write(self, key, value):
        if self.is_broken:
            raise ConnectionResetError
        super().write(key, value)

    def close(self):
        self.session.close()


@contextmanager
def breaking(client_class):
    client_class.is_broken = True
    yield


@contextmanager
def breaking_meanwhile(client_class):
    with breaking(client_class):
        yield
    client_class.is_broken = False


@contextmanager
def breaking_at_the_end(client_class):
    yield
    client_class.is_broken = True


class HangsOnWrites(Client):
    is_broken = False

    def write(self, key, value):
        if self.is_broken:
            time.sleep(100)
        super().write(key, value)


class BrokenByFaults(Client):
    is_broken = False

    def write(self, key, value):
        if self.is_broken:
            {}["leader"]
        super().write(key, value)


class BrokenAfterTimeout(Client):
    is_broken = False

    def write(self, key, value):
        if self.is_broken:
            time.sleep(1.5)
            assert value < 0, "too late"
        super().write(key, value)


class BrokenInALoop(AsyncClient):
    is_broken = False

    async def write(self, key, value):
        if self.is_broken:
            time.sleep(1.5)
            assert value < 0, "too late"
        await super().write(key, value)


class Waits(Client):
    def acquire(self):
        while (token := super().acquire()) is None:
            time.sleep(0.1)
        return token


class Garbled(Client):
    is_broken = False

    def read(self, key):
        return json.loads("{") if self.is_broken and key == "x" else super().read(key)


class Decorated(AsyncClient):
    def reconnect(self):
        """It is not a typo of `connect`."""


for _name in ("connect", "close", "read", "write"):
    _method = getattr(AsyncClient, _name)
    setattr(Decorated, _name, wraps(_method)(lambda *arguments, method=_method: method(*arguments)))


def variant(**methods):
    """Return a client class of the register in which methods are replaced, or removed with None."""
    members = {name: vars(Client)[name] for name in ("__init__", "ask", "read", "write")} | methods
    return type("Store", (), {name: member for name, member in members.items() if member is not None})


def refuse(*_):
    raise ConnectionRefusedError("wrong port")


def check(world, workload=None, client=Client, **options):
    options = {"seconds": 1, "timeout_seconds": 1, "recovery_seconds": 3} | options
    world.check_workload(workload or sim.workloads.Register(), client, **options)


def twice(world):
    check(world, faults=nullcontext())
    check(world)


def inside_a_block(world):
    with world.faults():
        check(world)


def swallowing(function, then=lambda: None):
    def case(world):
        with suppress(Exception):
            function(world)
        then()

    return case


def with_client(**methods):
    return partial(check, client=variant(**methods))


MISTAKES = {
    "Store lacks the method `read(self, key)`, which the workload calls. Did you mean `raed`?": with_client(
        read=None, raed=Client.read
    ),
    "Store.is_leeder looks like a typo, and would never be called": with_client(is_leeder=lambda self: True),
    "Store.write must be a method `write(self, key, value)`": with_client(write=lambda self, value: None),
    "Store.write must be a method `write(self, key, value)`, without `yield`": with_client(
        write=lambda self, key, value: (yield)
    ),
    "Store needs `def __init__(self, member)`": with_client(__init__=lambda self: None),
    "AttributeError: 'Store' object has no attribute 'aks'": with_client(write=lambda self, key, value: self.aks()),
    "AttributeError: 'Store' object has no attribute 'role'": with_client(is_leader=lambda self: self.role),
    "Store.read must return int | None, not 'None'": with_client(read=lambda self, key: str(None)),
    "Store.cas must return bool, not 'False'": with_client(cas=lambda self, key, expected, new: "False"),
    "returns an awaitable": with_client(write=lambda self, key, value: AsyncClient.write(self, key, value)),
    "no `write` has succeeded even without faults. The last error: ConnectionRefusedError: wrong port (at db)": with_client(
        write=refuse
    ),
    "even without faults, db does not answer the final reads (ConnectionRefusedError: wrong port)": with_client(
        connect=refuse
    ),
    "no `is_leader` has succeeded even without faults": with_client(is_leader=refuse),
    "instead of assigning it": with_client(connect=lambda self: setattr(self, "cas", print)),
    "Store has async methods, so write `async def read`": with_client(connect=AsyncClient.connect),
    "must be a class, or a `functools.partial` of one": partial(check, client=lambda member: None),
    "must be an instance of a workload": partial(check, workload=sim.workloads.Register),
    "`judge` must return a `sim.checks.Judgement`": partial(check, workload=Pings(verdict=False)),
    "no such service": partial(check, members="bd"),
    "must be an integer of at least 1": partial(check, clients=0),
    "must be a positive number": partial(check, seconds=0),
    "must be a context manager": partial(check, faults=sim.fault.Partition),
    "call it once": twice,
    "outside `world.faults`": inside_a_block,
}
_LOCK = sim.workloads.Lock(LEASE_SECONDS)
_VIOLATES = partial(check, workload=Pings(sim.checks.Judgement("Fail", "it is wrong")), faults=nullcontext())
OUTCOMES = {
    "has a bug after its timeout, in a loop": lambda world: check(
        world, client=BrokenInALoop, faults=breaking(BrokenInALoop), seconds=4
    ),
    "has a short lease": partial(check, workload=sim.workloads.Lock(20), seconds=30),
    "waits for the lock": partial(check, workload=_LOCK, client=Waits, clients=8, seconds=8, recovery_seconds=10),
    "has many clients": partial(check, workload=_LOCK, clients=20),
    "hides its coroutines": partial(check, client=Decorated),
    "gets garbled replies": lambda world: check(world, client=Garbled, faults=breaking(Garbled), seconds=4),
    "is down until the end": lambda world: check(
        world, *WORKLOADS["list-append"], faults=outage(world, ends=True), seconds=0.5
    ),
    "cannot reconnect": lambda world: check(world, client=CannotReconnect, faults=breaking(CannotReconnect), seconds=4),
    "never recovers": lambda world: check(world, faults=outage(world, ends=False)),
    "refuses all writes": lambda world: check(
        world, client=ReadsOnly, faults=breaking_meanwhile(ReadsOnly), seconds=1.2
    ),
    "stays read-only": lambda world: check(world, client=ReadsOnly, faults=breaking_at_the_end(ReadsOnly)),
    "never writes again": lambda world: check(world, client=HangsOnWrites, faults=breaking_at_the_end(HangsOnWrites)),
    "has a bug under faults": lambda world: check(world, client=BrokenByFaults, faults=breaking(BrokenByFaults)),
    "has a bug after its timeout": lambda world: check(
        world, client=BrokenAfterTimeout, faults=breaking(BrokenAfterTimeout), seconds=4
    ),
    "gives up": partial(check, workload=sim.workloads.Register(max_steps=1)),
    "catches its violation": swallowing(_VIOLATES),
    "catches its violation, and is rejected": swallowing(_VIOLATES, then=lambda: assume(False)),
    "catches its rejection": swallowing(lambda world: OUTCOMES["is down until the end"](world)),
}


class ReadOnlyFollower(Client):
    """All members have the data of db-1, but db-2 refuses writes."""

    def __init__(self, member):
        super().__init__("db-1")
        self.is_read_only = member == "db-2"

    def add(self, value):
        if self.is_read_only:
            raise ConnectionError("read-only")
        super().add(value)


@sim.test(THREE, name=st.just(True))
def has_a_read_only_member(world, name):
    check(world, sim.workloads.Set(), ReadOnlyFollower, faults=nullcontext(), followers_write=name)


@sim.test(CORRECT, name=st.just(""))
def runs_a_case(world, name):
    (MISTAKES | OUTCOMES)[name](world)
