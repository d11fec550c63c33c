"""Long histories of a correct store, and ways to make them wrong. Tests and benchmarks use them."""

from random import Random

from msgspec.structs import replace

from simharness.checks import Operation


def put(client, value, start, end, key="k"):
    return Operation(client=client, call="put", key=key, argument=value, start=start, end=end)


def get(client, value, start, end, key="k"):
    return Operation(client=client, call="get", key=key, result=value, start=start, end=end)


def append(client, value, start, end, key="k"):
    return Operation(client=client, call="append", key=key, argument=value, start=start, end=end)


def played(*, seed: int, clients: int, keys: int, length: int, lost_ppm: int = 50_000) -> list[Operation]:
    """Return the history of a correct store: each operation happens at an instant between its start and its end."""
    random, values, operations = Random(seed), {}, []  # noqa: S311  # test data
    next_start = dict.fromkeys(range(clients), 0)
    timeline = []
    for number in range(length):
        client = min(next_start, key=next_start.get)
        start = next_start[client] + random.randrange(1, 100)
        end = start + random.randrange(2, 200)
        next_start[client] = end
        timeline.append((random.randrange(start, end), number, client, start, end))
    for _, number, client, start, end in sorted(timeline):
        key, lost = f"k{random.randrange(keys)}", random.randrange(1_000_000) < lost_ppm
        shown_end = None if lost else 2 * end + 1
        if random.randrange(2):
            if not lost or random.randrange(2):
                values[key] = number
            operations.append(put(f"c{client}", number, 2 * start, shown_end, key))
        else:
            operations.append(get(f"c{client}", None if lost else values.get(key), 2 * start, shown_end, key))
    return sorted(operations, key=lambda one: one.start)


def with_stale_read(history: list[Operation]) -> list[Operation]:
    """Return the history with a read in its middle that gives the result of the first read."""
    reads = [place for place, one in enumerate(history) if one.call == "get" and one.end and one.result is not None]
    first, later = history[reads[0]], reads[len(reads) // 2]
    return [*history[:later], replace(history[later], result=first.result, key=first.key), *history[later + 1 :]]


def appended(*, seed: int, clients: int = 50, keys: int = 10, rounds: int = 5, length: int = 350) -> list[Operation]:
    """Return the history of a correct store of strings, in the shape of Porcupine's `kv/c50` files.

    All clients start a round at once. Half of the calls append, few overwrite, and the others read. Most answers are fast.
    One in five is slow, as after a lost message, so a slow operation is concurrent with many others.
    """
    random, timeline, now = Random(seed), [], 0  # noqa: S311  # test data
    for _ in range(rounds):
        next_start = dict.fromkeys(range(clients), now)
        for _ in range(length):
            client = min(next_start, key=next_start.get)
            start = next_start[client] + 1
            end = next_start[client] = start + random.randrange(2, 2_000 if random.randrange(5) == 0 else 100)
            timeline.append((random.randrange(start, end), client, start, end))
        now = max(next_start.values())
    values, operations = dict.fromkeys(range(keys), ""), []
    for number, (_, client, start, end) in enumerate(sorted(timeline)):
        key, value = random.randrange(keys), f"x {client} {number} y"
        (call,) = random.choices((append, get, put), weights=(48, 46, 6))
        values[key] = {append: values[key] + value, get: values[key], put: value}[call]
        operations.append(call(client, values[key] if call is get else value, start, end, key))
    return sorted(operations, key=lambda one: one.start)


def with_stale_reads(history: list[Operation]) -> list[Operation]:
    """Return the history with one read in twenty giving the result of the tenth read of that key before it."""
    results, changed = {}, []
    for number, one in enumerate(history):
        earlier = results.setdefault(one.key, [])
        is_stale = one.call == "get" and number % 20 == 0 and len(earlier) >= 10
        changed.append(replace(one, result=earlier[-10]) if is_stale else one)
        if one.call == "get":
            earlier.append(one.result)
    return changed
