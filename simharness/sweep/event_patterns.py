"""The event patterns of a run. A guided sweep uses them as a fuzzer uses code coverage."""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any, Final

from simharness.contracts.records import ENGINE_EVENTS, EventRecord, Record

_LONGEST_WORD: Final = 24


def event_patterns(records: Iterable[Record], peers: Container[str]) -> dict[str, int]:
    """Return each pattern in the events of hosts, with the virtual time of its first occurrence in ns.

    There are three kinds. One event follows another at a host. The count of an event reaches a power of two. A number is lower
    than in the host's previous event of that name.
    """
    first_ns: dict[str, int] = {}
    counts: Counter[str] = Counter()
    previous: dict[str | None, str] = {}
    latest: dict[tuple[str | None, str], Mapping[str, Any]] = {}
    for record in records:
        if not isinstance(record, EventRecord) or record.event["kind"] in ENGINE_EVENTS:
            continue
        host, name = record.host_id, _name_of(record.event, peers)
        counts[name] += 1
        patterns = [f"{previous.get(host, 'start')}, then {name}"]
        patterns += [f"{name}: {field} fell" for field in _fallen(latest.get((host, name), {}), record.event)]
        if counts[name].bit_count() == 1:
            patterns.append(f"{counts[name]} times {name}")
        previous[host], latest[host, name] = name, record.event
        for pattern in patterns:
            first_ns.setdefault(pattern, record.virtual_time_ns)
    return first_ns


def count_patterns(events: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return only the patterns of the second kind, for events without a host."""
    counts = Counter(_name_of(event, ()) for event in events)
    return [f"{1 << power} times {name}" for name, count in counts.items() for power in range(count.bit_length())]


def _name_of(event: Mapping[str, Any], peers: Container[str]) -> str:
    """Return the kind of an event with its values that are single words, such as states. Ids and data would make every run new."""
    return " ".join(
        [str(value) for field, value in event.items() if field == "kind" or (_is_word(value) and value not in peers)]
    )


def _is_word(value: object) -> bool:
    return isinstance(value, str) and len(value) <= _LONGEST_WORD and value.replace("_", "").replace("-", "").isalpha()


def _fallen(before: Mapping[str, Any], event: Mapping[str, Any]) -> Iterator[str]:
    for field, old in before.items():
        if type(old) is int and type(event.get(field)) is int and event[field] < old:
            yield field
