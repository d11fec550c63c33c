"""Turn a process's log lines into events, as its `log_events` setting describes.

Each rule is a table with a regular expression under `pattern`. The table's other entries and the
pattern's named groups become the fields of the event. The exception is `as_peer_id`, which lists
the groups that match a peer's address. Their fields hold the id of that peer.
"""

import re
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from simharness.processes.net.names import MAPPED_PREFIX, HostNames
from simharness.processes.shared.program_events import PROGRAM_PRINTED
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.support.errors import InputError

_LINE_EVENTS: Final = (PROGRAM_PRINTED, "ProgramLogged")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")
_MIN_INTEGER: Final = -(2**63)
_RULE_SETTINGS: Final = ("pattern", "as_peer_id")
"""The keys of a rule that do not become fields of its event."""
_PORT: Final = re.compile(r":[0-9]+$")


def check_log_events(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, error message) for each mistake in `log_events`."""
    for index, rule in enumerate(config.get("log_events") or ()):
        field = f"log_events[{index}]"
        kind = rule.get("kind")
        if not isinstance(kind, str) or not kind:
            yield f"{field}.kind", "must name the event to record, as in `Elected`"
        elif kind in ENGINE_EVENTS or kind.startswith("Program"):
            yield f"{field}.kind", f"{kind!r} is reserved for the simulator. Rename the event"
        if error := _pattern_error(rule):
            yield f"{field}.pattern", error
        elif error := _as_peer_id_error(rule):
            yield f"{field}.as_peer_id", error
        for name, value in rule.items():
            if isinstance(value, list) and name not in (*_RULE_SETTINGS, "kind"):
                yield f"{field}.{name}", "must be a string, an integer or a boolean. Only `as_peer_id` takes a list"


def _pattern_error(rule: Mapping[str, Any]) -> str:
    if not isinstance(rule.get("pattern"), str):
        return r"must be a regular expression, as in `elected in term (?P<term>\d+)`"
    try:
        groups = re.compile(rule["pattern"]).groupindex
    except (re.error, OverflowError) as error:
        return f"is not a valid regular expression: {error}"
    for name in groups:
        if name in rule:
            return f"`{name}` is both a group and a key of this rule. Rename the group"
    return ""


def _as_peer_id_error(rule: Mapping[str, Any]) -> str:
    names = rule.get("as_peer_id", [])
    if not isinstance(names, list):
        return 'must be a list of group names, as in `["peer"]`'
    for name in names:
        if name not in re.compile(rule["pattern"]).groupindex:
            return f"the pattern has no group `{name}`. Add `(?P<{name}>...)` to the pattern"
    return ""


def with_log_events(
    events: Iterable[dict[str, Any]], rules: Sequence[Mapping[str, Any]], peer_ids: Collection[str], *, file: str
) -> Iterator[dict[str, Any]]:
    """Yield `events`, and after each printed or logged line the event of the first rule that matches it.

    Raises:
        InputError: If a group in `as_peer_id` matches something other than a peer's address. It names `file`.
    """
    for event in events:
        yield event
        if event["kind"] not in _LINE_EVENTS:
            continue
        for rule in rules:
            if match := re.search(rule["pattern"], str(event.get("text", ""))):
                yield _event_of(match, rule, peer_ids, file)
                break


def _event_of(match: re.Match[str], rule: Mapping[str, Any], peer_ids: Collection[str], file: str) -> dict[str, Any]:
    event = {"kind": rule["kind"]}
    for name, text in match.groupdict().items():
        if text is None:
            continue
        if name not in rule.get("as_peer_id", ()):
            event[name] = _value_of(text, peer_ids)
        elif peer := _peer_at(text, peer_ids):
            event[name] = peer
        else:
            problem = (
                f"the group `{name}` matched {text!r} in the line {match.string!r}, but no peer has that address. "
                "Change the pattern so that it matches only the addresses of peers"
            )
            raise InputError(file=file, field="log_events", rule=problem)
    # Sorted, so that the event does not depend on the order of keys in a saved file.
    return event | {name: rule[name] for name in sorted(rule) if name not in _RULE_SETTINGS}


def _peer_at(address: str, peer_ids: Collection[str]) -> str | None:
    """Find the peer with this name or IP address, which may have a port: `b:7946`, `[::ffff:10.1.2.3]:7946`."""
    host = _PORT.sub("", address).strip("[]")
    if host in peer_ids:
        return host
    return HostNames(peer_ids).peer_at.get(host.removeprefix(MAPPED_PREFIX))


def _value_of(text: str, peer_ids: Container[str]) -> str | int:
    """Convert a number that fits 64 bits to an integer, unless it is the id of a peer."""
    is_integer = _INTEGER.fullmatch(text) and int(text) >= _MIN_INTEGER
    return int(text) if is_integer and text not in peer_ids else text
