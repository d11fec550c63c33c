"""Histories of list-append transactions from toy stores, and a brute-force judge. None of this uses dependency graphs."""

from dataclasses import dataclass, field
from itertools import count, permutations, product
from random import Random

from msgspec.structs import replace

from simharness.checks import Operation

STORES = ("serial", "stale", "snapshot", "no conflict check", "forked", "read committed", "no isolation")


@dataclass
class _Running:
    steps: list
    start: int
    snapshot: dict
    results: list = field(default_factory=list)
    appends: dict = field(default_factory=dict)


class _Store:
    """Lists in memory. `kind` is one of `STORES`."""

    def __init__(self, kind: str, rng: Random) -> None:
        self.kind = kind
        self.rng = rng
        self.versions = [{}]

    def snapshot(self) -> dict:
        recent = self.versions[-4:]
        if self.kind == "stale":
            return self.rng.choice(recent)
        if self.kind == "forked":
            return {key: self.rng.choice(recent).get(key, ()) for key in recent[-1]}
        return recent[-1]

    def step(self, running: _Running) -> None:
        call, key, value = running.steps[len(running.results)]
        if call == "append":
            running.results.append(None)
            if self.kind == "no isolation":
                self._install({key: (value,)})
            else:
                running.appends[key] = (*running.appends.get(key, ()), value)
        else:
            state = self.versions[-1] if self.kind in ("read committed", "no isolation") else running.snapshot
            running.results.append(state.get(key, ()) + running.appends.get(key, ()))

    def commit(self, running: _Running) -> bool:
        checked_keys = {
            "serial": [key for _, key, _ in running.steps],
            "stale": running.appends,
            "snapshot": running.appends,
            "forked": running.appends,
        }.get(self.kind, [])
        if any(running.snapshot.get(key, ()) != self.versions[-1].get(key, ()) for key in checked_keys):
            return False
        self._install(running.appends)
        return True

    def _install(self, appends: dict) -> None:
        state = self.versions[-1]
        if appends:
            self.versions = [*self.versions[-3:], state | {key: state.get(key, ()) + appends[key] for key in appends}]


def played(rng: Random, kind: str, *, length: int, clients: int, keys: int, has_final_read: bool = True) -> list:
    """Return `length` transactions and a final read. Some abort, some have an unknown outcome, and many times are tied."""
    store = _Store(kind, rng)
    values = count(1)
    history = []
    running_by_client = {}
    now = 0
    while len(history) < length:
        now += rng.randrange(2)
        client = rng.randrange(clients)
        running = running_by_client.get(client)
        if running is None:
            if len(history) + len(running_by_client) < length:
                steps = [_step(rng, keys, next(values)) for _ in range(rng.randint(1, 4))]
                running_by_client[client] = _Running(steps, now, store.snapshot())
        elif len(running.results) < len(running.steps):
            store.step(running)
        else:
            del running_by_client[client]
            has_committed = rng.randrange(15) > 0 and store.commit(running)
            operation = transaction(client, running.steps, running.results, running.start, now)
            if rng.randrange(10) == 0:
                operation = replace(operation, result=None, end=None)
            elif not has_committed:
                operation = replace(operation, result=None, is_refused=True)
            history.append(operation)
    if has_final_read:
        steps = [("read", key, None) for key in range(keys)]
        results = [store.versions[-1].get(key, ()) for key in range(keys)]
        history.append(transaction("final", steps, results, now + 1, now + 2))
    return history


def _step(rng: Random, keys: int, value: int) -> tuple:
    key = rng.randrange(keys)
    return rng.choice([("read", key, None), ("append", key, value)])


def transaction(client, steps, results, start, end) -> Operation:
    return Operation(client=client, call="transaction", argument=steps, result=results, start=start, end=end)


def small_history(seed: int, *, has_final_read: bool) -> list:
    """Return up to six transactions, from a random store or from none. In a quarter of the histories, one read is corrupted."""
    rng = Random(seed)  # noqa: S311  # test data
    if rng.randrange(3) == 0:
        history = _arbitrary(rng, has_final_read=has_final_read)
    else:
        shape = {"length": rng.randint(2, 5), "clients": rng.randint(1, 4), "keys": rng.randint(1, 3)}
        history = played(rng, rng.choice(STORES), **shape, has_final_read=has_final_read)
    if rng.randrange(4) == 0:
        _corrupt_a_read(rng, history)
    return history


def _arbitrary(rng: Random, *, has_final_read: bool) -> list:
    """Give each key a random order, and each read a random prefix of it. This makes cycles that the stores rarely make."""
    keys = range(rng.randint(2, 4))
    plans = [
        [rng.choice([("read", key, None), ("append", key, number)]) for key in rng.sample(keys, rng.randint(1, 2))]
        for number in range(rng.randint(4, 5))
    ]
    orders = {}
    for key in keys:
        elements = [number for number, steps in enumerate(plans) if ("append", key, number) in steps]
        orders[key] = tuple(rng.sample(elements, len(elements)))
    history = []
    for number, steps in enumerate(plans):
        results = [orders[key][: rng.randint(0, len(orders[key]))] for _, key, _ in steps]
        start = rng.randrange(4)
        history.append(transaction(number, steps, results, start, start + rng.randrange(8)))
    if has_final_read:
        history.append(transaction("final", [("read", key, None) for key in keys], list(orders.values()), 20, 21))
    return history


def _corrupt_a_read(rng: Random, history: list) -> None:
    reads = [
        (operation, position)
        for operation in history
        for position, (call, _, _) in enumerate(operation.argument)
        if operation.is_ok and call == "read"
    ]
    if not reads:
        return
    operation, position = rng.choice(reads)
    elements = operation.result[position]
    index = rng.randint(0, len(elements))
    corruptions = [
        elements[:index],
        elements[:-1],
        elements[:index] + elements[index + 1 :],
        (*elements[:index], rng.randint(1, 8), *elements[index:]),
        tuple(rng.sample(elements, len(elements))),
    ]
    operation.result[position] = rng.choice(corruptions)


def is_explained(history: list, level: str) -> bool:
    """Try each set of unknown transactions that may have committed, and each order of the commits."""
    certain = [operation for operation in history if operation.is_ok]
    unknown = [operation for operation in history if operation.end is None]
    for choices in product([False, True], repeat=len(unknown)):
        committed = certain + [operation for operation, is_chosen in zip(unknown, choices, strict=True) if is_chosen]
        for order in permutations(committed):
            if _explains(order, level) and (level != "strict serializable" or _keeps_real_time(order, history)):
                return True
    return False


def _explains(order: tuple, level: str) -> bool:
    states = [{}]
    for operation in order:
        appended = {}
        for call, key, value in operation.argument:
            if call == "append":
                appended[key] = (*appended.get(key, states[-1].get(key, ())), value)
        if operation.is_ok and not _reads_fit(operation, states, appended, level):
            return False
        states.append(states[-1] | appended)
    return True


def _reads_fit(operation: Operation, states: list, appended: dict, level: str) -> bool:
    """Tell whether a transaction can commit after `states`, which has the state after each earlier commit."""
    if level == "read committed":
        return not set.intersection(*[_wrong_reads(operation, state, states[-1]) for state in states])
    snapshots = states if level == "snapshot isolation" else states[-1:]
    return any(
        not _wrong_reads(operation, snapshot, snapshot)
        for snapshot in snapshots
        if all(snapshot.get(key) == states[-1].get(key) for key in appended)  # the first committer wins
    )


def _wrong_reads(operation: Operation, read_state: dict, append_state: dict) -> set:
    written = {}
    wrong = set()
    for position, (call, key, value) in enumerate(operation.argument):
        if call == "append":
            written[key] = (*written.get(key, append_state.get(key, ())), value)
        elif operation.result[position] != written.get(key, read_state.get(key, ())):
            wrong.add(position)
    return wrong


def _keeps_real_time(order: tuple, history: list) -> bool:
    return not any(
        ended_before(later, earlier, history) for index, earlier in enumerate(order) for later in order[index + 1 :]
    )


def ended_before(first: Operation, second: Operation, history: list) -> bool:
    if first.end is None:
        return False
    if first.end != second.start or first.client != second.client:
        return first.end < second.start
    if first.start == first.end and second.end in (None, second.start):  # both at one instant
        return history.index(first) < history.index(second)
    return True
