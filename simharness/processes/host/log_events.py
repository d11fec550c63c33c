"""Turn a process's log lines into events, as its `log_events` setting describes.

Each rule is a table with a regular expression under `pattern`. The table's other entries and the
pattern's named groups become the fields of the event.
"""

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.process_formats.program_events import PROGRAM_PRINTED

_LINE_EVENTS: Final = (PROGRAM_PRINTED, "ProgramLogged")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")
_MIN_INTEGER: Final = -(2**63)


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


def with_log_events(
    events: Iterable[dict[str, Any]], rules: Sequence[Mapping[str, Any]], peer_ids: Container[str]
) -> Iterator[dict[str, Any]]:
    """Yield `events`, and after each printed or logged line the event of the first rule that matches it."""
    for event in events:
        yield event
        if event["kind"] not in _LINE_EVENTS:
            continue
        for rule in rules:
            if match := re.search(rule["pattern"], str(event.get("text", ""))):
                # Sorted, so that the event does not depend on the order of keys in a saved file.
                constants = {name: rule[name] for name in sorted(rule) if name != "pattern"}
                groups = {
                    name: _value_of(text, peer_ids) for name, text in match.groupdict().items() if text is not None
                }
                yield {"kind": rule["kind"], **groups, **constants}
                break


def _value_of(text: str, peer_ids: Container[str]) -> str | int:
    """Convert a number that fits 64 bits to an integer, unless it is the id of a peer."""
    is_integer = _INTEGER.fullmatch(text) and int(text) >= _MIN_INTEGER
    return int(text) if is_integer and text not in peer_ids else text
