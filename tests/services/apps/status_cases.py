"""Workloads with statuses, actions, drawn settings and claims of availability. `tests/services/workloads/` runs them."""

import json
import socket
import time
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from unittest.mock import patch

from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.workloads import Availability, Refused, Status, action
from tests.services.apps.toy_group import MEMBERS, PORT


def group(bug="", **env):
    command = "python -m tests.services.apps.toy_group"
    return sim.system(db=sim.service(command, ready="ready", replicas=3, env={"BUG": bug, **env}))


class Ticks(sim.workloads.Workload):
    """It judges nothing, so only the statuses can show a bug."""

    calls = (sim.workloads.Call("tick"),)

    def step(self, client):
        client.tick()

    def finish(self, client):
        return True

    def judge(self, history):
        return None


class Client:
    def __init__(self, member):
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.settimeout(1)
        self.socket.connect((member, PORT))

    def ask(self, call):
        self.socket.send(json.dumps([call]).encode())
        return json.loads(self.socket.recv(1_000))

    def tick(self):
        self.ask("tick")

    def status(self):
        return sim.workloads.Status(**self.ask("status"))

    def close(self):
        self.socket.close()


class Operator(Client):
    @action
    def compact(self):
        self.ask("compact")

    @action
    def take_over(self):
        if self.status().is_leader:
            raise Refused("it leads already")
        self.ask("take_over")


@contextmanager
def trouble(world):
    yield
    world.partition("db-1")
    world.partition("db-3")
    time.sleep(5.5)  # each member leads
    world.heal()
    time.sleep(1)
    world.restart("db-2", down_seconds=1)
    time.sleep(2.5)
    world.partition("db-3")
    time.sleep(3)  # db-1 takes over
    world.heal()


def with_trouble(system):
    return sim.test(system)(lambda world: check(world, faults=trouble(world)))


def check(world, client=Client, **options):
    world.check_workload(Ticks(), client, **{"seconds": 1, "recovery_seconds": 6, "timeout_seconds": 1} | options)


def searched(system):
    return sim.test(system)(lambda world: world.check_workload(Ticks(), Operator))


correct = with_trouble(group())
forgets_its_count = with_trouble(group("forgets its count"))
forgets_its_term = with_trouble(group("forgets its term"))
resets_its_index = with_trouble(group("resets its index"))
shares_terms = with_trouble(group("shares terms"))
skips_ticks = with_trouble(group("skips ticks"))
keeps_its_old_leader = with_trouble(group("keeps its old leader"))
never_catches_up = with_trouble(group("never catches up"))

SETTINGS = {"BATCH": st.sampled_from([1000, 1, 1]), "COLOUR": st.sampled_from([None, "red", "red"])}
searches_correct = searched(group(**SETTINGS))
searches_compacts_in_place = searched(group("compacts in place", **SETTINGS))
searches_syncs_in_place = searched(group("syncs in place"))
searches_forgets_its_count = searched(group("forgets its count"))
searches_forgets_its_term = searched(group("forgets its term"))
searches_resets_its_index = searched(group("resets its index"))
searches_shares_terms = searched(group("shares terms"))
searches_skips_ticks = searched(group("skips ticks"))
searches_keeps_its_old_leader = searched(group("keeps its old leader"))
searches_never_catches_up = searched(group("never catches up"))


def in_a_shell(**options):
    db = sim.service("python -m tests.services.apps.toy_group; exit $?", ready="ready", replicas=3, **options)
    exits = sim.fault.ProcessExit
    return sim.test(sim.system(db=db))(lambda world: check(world, seconds=3, faults=world.faults(exits)))


has_children = in_a_shell(env={"BUG": ""})
has_children_and_no_restarts = in_a_shell(env={"BUG": ""}, restart="no")


def no_member_leads_twice(polls):
    terms = {}
    for poll in polls:
        if poll.result.is_leader and terms.setdefault(poll.member, poll).result.term != poll.result.term:
            return sim.checks.Judgement("Fail", f"{poll.member} leads again", (terms[poll.member], poll))
    return sim.checks.Judgement("Pass", "each member leads once")


def has_no_case(polls):
    return sim.checks.Judgement("Inconclusive", "no case", next_step="Add one", is_vacuous=True)


@contextmanager
def taking_over(world, *members):
    yield
    for member in members:
        world.inject(sim.fault.OperatorAction(peer=member, name="take_over"))
        time.sleep(1.5)


class Replaces(Client):
    """Only db-3 performs changes, and the reply to its first removal is lost."""

    log = []  # noqa: RUF012  # shared by all instances

    def __init__(self, member):
        super().__init__(member)
        self.member = member

    def remove_member(self, member):
        if self.member != "db-3":
            raise Refused("not the leader")
        self.log.append(f"remove {member}")
        if len(self.log) == 1:
            raise TimeoutError

    def add_member(self, member):
        self.log.append(f"add {member}")


@contextmanager
def replacing(world, member):
    yield
    world.inject(sim.fault.OperatorAction(peer=member, name="replace_member", duration_ns=sim.NS_PER_S))
    time.sleep(1)


def replaces(world):
    check(world, Replaces, faults=replacing(world, "db-2"))
    assert Replaces.log == ["remove db-2", "remove db-2", "add db-2"]


def adds_late(world):
    refusals = [Refused] * 5

    def add_member(self, member):
        if refusals:
            raise refusals.pop()

    check(world, type("Db", (Replaces,), {"add_member": add_member}), faults=replacing(world, "db-2"))
    assert not refusals


def with_preset(world, preset, **attributes):
    client = type("Db", (), {name: getattr(Client, name) for name in ("__init__", "ask", "tick")} | attributes)
    with patch("simharness.services.guest.world._operator_of", return_value=preset):
        check(world, client)


def has_a_slow_member(world):
    ready_at = time.monotonic() + 3

    class Preset(Replaces):
        def status(self):
            return refuse(self) if self.member == "db-1" and time.monotonic() < ready_at else super().status()

    with_preset(world, Preset)


def ends_a_member(world, member, call, errors=()):
    """Each call of `remove_member` raises the next of the errors. The first call ends the member."""
    calls, errors = [call], list(errors)

    def remove_member(self, removed):
        with suppress(OSError):
            while calls:
                Client(member).ask(calls.pop())
        if errors:
            raise errors.pop(0)

    client = type("Db", (Client,), {"remove_member": remove_member, "add_member": lambda self, added: None})
    check(world, client, faults=replacing(world, "db-2"), timeout_seconds=2)


def with_client(base=Client, **methods):
    return partial(check, client=type("Db", (base,), methods), faults=nullcontext())


def refuse(self, *_):
    raise Refused("not now")


class Sharded(Client):
    def __init__(self, member):
        super().__init__(member)
        self.member = member

    def status(self):
        return [replace(super().status(), group="all"), Status(group=self.member, is_leader=True, term=1)]


class FollowsAnOutsider(Sharded):
    def status(self):
        return Status(group="a", is_leader=True) if self.member == "db-1" else Status(group="b", follows="db-1")


class NeedsDb1(Client):
    def tick(self):
        leader = Client("db-1")
        leader.tick()
        leader.close()


class WaitsForDb1(NeedsDb1):
    def tick(self):
        while True:
            with suppress(OSError):
                return super().tick()
            time.sleep(0.2)


def loses_its_group(world, members):
    lost = []

    @contextmanager
    def losing():
        yield
        lost.extend(members)

    def status(self):
        return [] if self.socket.getpeername()[0] in map(socket.gethostbyname, lost) else [Status(group="g", index=1)]

    check(world, type("Db", (Client,), {"status": status}), faults=losing())


@contextmanager
def without(world, *members):
    yield
    for member in members:
        world.kill(member)
    time.sleep(10)
    for member in members:
        world.start(member)


def available(world, client, *members, **claim):
    check(world, client, faults=without(world, *members), available=Availability(3, **claim))


MISTAKES = {
    "Db.stauts looks like a typo": with_client(status=None, stauts=Client.status),
    "Db.status must be a method `status(self)`": with_client(status=lambda self, path: None),
    "Db.status must return a `sim.workloads.Status`, or a list of them, not {": with_client(status=lambda self: {}),
    "Db.status must be a method `status(self)`, not a property": with_client(status=property(Client.status)),
    "`rules` would judge nothing": partial(check, client=type("Db", (Client,), {"status": None}), rules=[has_no_case]),
    "Status(term): must be an integer": with_client(status=lambda self: Status(term="1")),
    "Unexpected keyword argument 'leader'": with_client(status=lambda self: Status(leader=True)),
    "`follows='db-7:7000'`; give None, or the name or address of db-1": with_client(
        status=lambda self: Status(follows="db-7:7000")
    ),
    "a `digest` without the `revision` or `index`": with_client(status=lambda self: Status(digest=1)),
    "two statuses of one group": with_client(status=lambda self: [Status(), Status()]),
    "does not answer `status` even without faults": with_client(status=refuse),
    "Db.compact must be a method `compact(self)`": with_client(compact=action(lambda self, revision: None)),
    "Db.tick cannot be an action": with_client(tick=action(lambda self: None)),
    "Db needs both `remove_member(self, member)` and `add_member(self, member)`": with_client(remove_member=refuse),
    "Db.add_membr looks like a typo": with_client(remove_member=refuse, add_membr=refuse),
    "must be a list of plain functions": partial(check, rules=no_member_leads_twice),
    "`rule 1` must return a `sim.checks.Judgement`": partial(check, faults=nullcontext(), rules=[lambda polls: False]),
    "such as `sim.workloads.Availability(seconds=10)`": partial(check, available=10),
    "`despite` must leave a member": partial(check, available=Availability(1, despite="db")),
    "no such service": partial(check, available=Availability(1, despite="bd")),
    "OperatorAction needs a workload whose client or preset has actions": lambda world: check(
        world, faults=world.faults(sim.fault.OperatorAction)
    ),
}
CASES = {
    "upgrades one program": lambda world: world.faults(sim.fault.Upgrade),
    "own rules": lambda world: check(
        world, Operator, faults=taking_over(world, "db-1", "db-2"), rules=[no_member_leads_twice, has_no_case]
    ),
    "breaks an own rule": lambda world: check(
        world, Operator, faults=taking_over(world, "db-2", "db-1"), rules=[no_member_leads_twice]
    ),
    "replaces": replaces,
    "the removed member exits": partial(ends_a_member, member="db-2", call="quit"),
    "the removal is unknown": partial(ends_a_member, member="db-2", call="quit", errors=[TimeoutError, Refused]),
    "all refuse the removal": partial(ends_a_member, member="db-2", call="quit", errors=[Refused, Refused]),
    "exits before its removal": partial(ends_a_member, member="db-2", call="quit", errors=[Refused]),
    "the removed member crashes": partial(ends_a_member, member="db-2", call="crash"),
    "another member exits": partial(ends_a_member, member="db-3", call="quit"),
    "cannot add": lambda world: check(
        world, type("Db", (Replaces,), {"add_member": refuse}), faults=replacing(world, "db-1")
    ),
    "sharded": lambda world: check(world, Sharded),
    "available": lambda world: available(world, Client, "db-1"),
    "unavailable": lambda world: available(world, NeedsDb1, "db-1"),
    "blocked": lambda world: check(
        world, WaitsForDb1, faults=without(world, "db-1"), available=Availability(2), timeout_seconds=30
    ),
    "follows a port": lambda world: check(
        world, type("Db", (Client,), {"status": lambda self: Status(follows="db-1:7000")}), faults=nullcontext()
    ),
    "loses its group": partial(loses_its_group, members=["db-1"]),
    "all lose their group": partial(loses_its_group, members=MEMBERS),
    "follows an outsider": lambda world: check(world, FollowsAnOutsider, faults=nullcontext()),
    "adds late": adds_late,
    "has a slow member": has_a_slow_member,
    "no replace_member": partial(with_preset, preset=Replaces, replace_member=None),
    "no add_member": partial(with_preset, preset=Replaces, add_member=None),
    "never leads": lambda world: check(
        world, type("Db", (Client,), {"status": lambda self: Status(is_leader=False)}), faults=nullcontext()
    ),
    "without a majority": lambda world: available(world, NeedsDb1, "db-1", "db-2"),
    "despite its only dependency": lambda world: available(world, NeedsDb1, "db-1", "db-2", despite="db-1"),
}


@sim.test(group(), name=st.just(""))
def runs_a_case(world, name):
    (MISTAKES | CASES)[name](world)


@sim.test(group())
def searches_unavailable(world):
    world.check_workload(Ticks(), NeedsDb1, available=Availability(seconds=5))


@sim.test(group())
def searches_available(world):
    world.check_workload(Ticks(), Client, available=Availability(seconds=5))


_WITH_NEW_DISK = sim.service(
    "python -m tests.services.apps.toy_group", ready="ready", replicas=3, rejoin_env={"NEW": 1}
)


@sim.test(sim.system(db=_WITH_NEW_DISK))
def replaces_the_disk(world):
    replaces(world)
