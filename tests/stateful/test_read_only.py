"""A rule reads a host as it would read the object itself, and reading never changes the run."""

import heapq
import json
import pickle
import random
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import cache, cached_property, partial
from itertools import count
from typing import NamedTuple

import msgspec
import pytest
from hypothesis.stateful import invariant

import simharness as sim
from simharness.stateful.read_only import Hosts, read_only
from simharness.support.errors import InputError
from tests.stateful.running import explore


@dataclass(order=True, slots=True)
class Entry:
    term: int
    votes: list = field(default_factory=list)


class Ballot(msgspec.Struct, order=True):
    number: int
    votes: list = []


class Pair(NamedTuple):
    left: list
    right: int


@dataclass(frozen=True)
class Key:
    name: str


class Log(list):
    def last(self):
        return self[-1]


class Index(defaultdict):
    pass


class Base:
    def size(self):
        return len(self.items)


class State(Base):
    """It has one member of each sort."""

    def __init__(self):
        self.items, self.names, self.data = [3, 1, 2], {"a"}, bytearray(b"ab")
        self.entries, self.ballots, self.pair = [Entry(2), Entry(1)], [Ballot(2), Ballot(1)], Pair([1], 2)
        self.queue, self.heap = deque([1, 2], maxlen=2), [(1, Entry(1)), (2, Entry(2))]
        self.lists, self.tally, self.order = defaultdict(list, a=[1]), Counter("aab"), OrderedDict(a=1, b=2)
        self.nested, self.by_key = {"a": [{"b": {1}}]}, {Key("k"): Entry(1)}
        self.log, self.index, self.day = Log([Entry(1)]), Index(list), date(2020, 1, 1)
        self.me, self.ring = self, [1]
        self.ring.append(self.ring)
        self.rng, self.ids = random.Random(1), iter([1, 2])  # noqa: S311

    @property
    def first(self):
        return self.entries[0]

    @property
    def next_id(self):
        self.items[0] += 1
        return self.items[0]

    @cached_property
    def total(self):
        return sum(self.items)

    @staticmethod
    def twice(number):
        return 2 * number

    def size(self):
        return super().size()

    def later(self):
        yield from self.entries

    def reset(self):
        self.items = []

    def __getattr__(self, name):
        if name != "lazy":
            raise AttributeError(name)
        self.lazy = 1
        return 1


def unchanged_by(action):
    """Return what an action gives on a view, after checking that the object is as before."""
    state = State()
    before = pickle.dumps(state)
    try:
        return action(read_only(state))
    finally:
        assert pickle.dumps(state) == before


def matched(entry):
    match entry:
        case Entry(term=term):
            return term
    return None


NAMES = {"heapq": heapq, "json": json, "copy": copy, "deepcopy": deepcopy, "timedelta": timedelta} | globals()
READS = """
s.items == [3, 1, 2] == s.items[:], sorted(s.items), s.items + [4], json.dumps(s.items), s.data.hex()
s.names | {"b"} == {"a", "b"}, {"a"} <= s.names, repr(s.names)
sorted(s.entries)[0].term, max(s.entries).term, s.entries.index(Entry(1)), Entry(1) in s.entries, matched(s.first)
sorted(s.ballots)[0].number, s.ballots[0] == Ballot(2), Ballot(2) == s.ballots[0], s.ballots[0] != s.ballots[1]
s.pair.left, s.pair == ([1], 2), s.pair._asdict()
s.queue.maxlen, s.queue[0], s.queue == deque([1, 2]), list(reversed(s.queue))
s.heap[0][1].term, heapq.nsmallest(1, s.heap), heapq.heappop(s.heap.copy())[0]
s.lists["a"], s.lists["missing"], s.lists.get("other"), s.index["missing"]
s.tally.most_common(1), s.tally["z"], s.tally.total(), s.tally - Counter("a"), s.tally.copy()
s.order == OrderedDict(b=2, a=1), next(reversed(s.order)), dict(s.order)
s.nested == {"a": [{"b": {1}}]}, s.by_key[Key("k")].term, set(s.by_key) == {Key("k")}
s.log.last().term, len(s.log), s.log == [Entry(1)], [entry.term for entry in s.log], s.log.count(Entry(1)), bool(s.log)
s.me.me.items, s.me == s, s.ring[1][1][0], repr(s.ring)
s.first.term, s.total, s.size(), s.twice(2), [entry.term for entry in s.later()], hasattr(s, "other"), sorted(vars(s))[0]
isinstance(s, Base), isinstance(s.first, Entry), isinstance(s.ballots[0], Ballot), isinstance(s.tally, Counter)
repr((s.entries, s.ballots, s.queue, s.lists, s.tally, s.order, s.pair, s.data)), f"{s.first} {s.day}"
s.day + timedelta(1) > s.day, timedelta(1) + s.day == date(2020, 1, 2), s.day.isoformat()
s.rng.random()
s.rng.randint(0, 10**6)
list(s.ids)
next(s.ids)
copy(s.first), deepcopy(s.entries), copy(s.queue), deepcopy(s.lists), deepcopy(s.tally), copy(s.order), deepcopy(s.names)
"""
WRITES = """
s.items = []
del s.items
s.items.append(1)
s.items += [1]
s.items.sort()
s.names.add("b")
s.data[0] = 0
s.first.term = 5
s.entries[0].votes.append(1)
s.ballots[0].number = 5
s.ballots[0].votes.append(1)
s.pair.left.clear()
s.queue.popleft()
s.lists["missing"].append(1)
s.tally["a"] += 1
s.order.move_to_end("a")
s.nested["a"][0]["b"].add(2)
s.by_key[Key("k")].term = 2
s.log.append(1)
s.log[0].term = 2
next(iter(s.log)).term = 2
s.me.ring[1].pop()
vars(s)["items"] = []
s.reset()
s.next_id
s.lazy
"""
CHANGES_OF_COPIES = """
heapq.heappop(s.heap)
copy(s.first).votes.append(1)
deepcopy(s).entries[0].votes.append(1)
deepcopy(s.nested)["a"][0]["b"].add(2)
deepcopy(s.entries)[0].term = 5
copy(s.items).append(1)
s.queue.copy().pop()
sorted(s.entries).pop()
"""


@pytest.mark.parametrize("code", READS.strip().splitlines())
def test_a_view_reads_as_the_object_does(code):
    """The result is the same, and the object does not change even where it would without a view."""

    def read(state):
        return eval(code, {**NAMES, "s": state})  # noqa: S307

    assert unchanged_by(read) == read(State())


@pytest.mark.parametrize("code", WRITES.strip().splitlines())
def test_a_change_is_refused(code):
    """Also one that a method or a property makes."""
    with pytest.raises(InputError, match="changes the state of a host"):
        unchanged_by(lambda state: exec(code, {**NAMES, "s": state}))  # noqa: S102


@pytest.mark.parametrize("code", CHANGES_OF_COPIES.strip().splitlines())
def test_a_copy_may_change(code):
    """The host does not notice."""
    unchanged_by(lambda state: exec(code, {**NAMES, "s": state}))  # noqa: S102


def test_hosts_compare_with_each_other_and_with_their_past():
    """A container is a snapshot, so an invariant can keep it until the next step."""
    first, second = State(), State()
    hosts = Hosts({"a": first, "b": second})
    before = hosts["a"].entries
    assert (before == hosts["b"].entries, hosts["a"].ballots == hosts["b"].ballots) == (True, True)
    assert (hosts["a"] == hosts["a"], hosts["a"] == hosts["b"], len({*hosts.values(), hosts["a"]})) == (True, False, 2)
    first.entries.append(Entry(3))
    assert before != hosts["a"].entries != hosts["b"].entries


def test_a_failed_assert_shows_the_values():
    """The explanation is that of plain objects."""
    with pytest.raises(AssertionError, match=r"Entry\(term=2, votes=\[\]\)"):
        assert read_only(State()).entries == []


def test_stored_functions_cannot_change_a_host():
    """A closure, a partial call, a bound method, and the factory of a `defaultdict`."""
    state, numbers = State(), count()
    state.calls = [lambda: state.items.pop(), partial(State.reset, state), state.items.pop, state.reset]  # noqa: PLW0108
    state.length, state.interned = lambda: len(state.items), defaultdict(lambda: state.items.pop())  # noqa: PLW0108
    state.numbers = (number for number in numbers)
    view = read_only(state)
    for call in (*view.calls, lambda: view.interned["a"], lambda: next(view.numbers)):
        with pytest.raises(InputError):
            call()
    assert (view.length(), state.items, next(numbers)) == (3, [3, 1, 2], 0)


def test_caches_and_locks_of_a_host_stay_as_they_are():
    """A cached result of the view would reach the host later."""

    class Guarded:
        def __init__(self):
            self.lock, self.number = threading.Lock(), 1

        @cache  # noqa: B019
        def read(self):
            with self.lock:
                return self.number

    host = Guarded()
    assert read_only(host).read() == 1
    host.number = 2
    assert host.read() == 2


class Writer:
    """Writes a random number to its disk at each tick."""

    def __init__(self, context):
        self.context = context

    def tick(self, now_ns):
        number = self.context.rng.u32()
        self.context.disk.write("log", b"%d " % number, append=True)
        yield sim.host.RecordEvent({"kind": "Wrote", "number": number, "size": len(self.context.disk.read("log"))})

    def recv(self, message, now_ns):
        return []


WRITER = sim.JsonKind("tests.stateful.test_read_only:WRITER", Writer)


class _Reads(sim.SimulationMachine):
    scenarios = sim.meshes(WRITER, peers=1, tick_ms=50)
    max_duration_ms, max_examples, max_steps = 400, 2, 10


def test_reading_the_disk_and_the_rng_does_not_change_the_run():
    """The second run of each example has no invariant, and gives the same events."""
    sizes = []

    class Peeks(_Reads):
        @invariant()
        def peek(self):
            context = self.hosts["a"].context
            if "log" in context.disk.list():
                sizes.append(len(context.disk.read("log")))
            for change in (context.rng.u32, partial(context.disk.write, "log", b"x"), context.disk.power_cut):
                with suppress(InputError):  # a compiled method runs on a copy
                    change()

    assert explore(Peeks, twice=True)[1] is None
    assert max(sizes) > 0
