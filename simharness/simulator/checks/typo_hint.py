"""Warn about a Pass that may be due to a misspelt event name.

An assertion such as "at most 0 `Eror` events" always passes. Reports use `bounded_kind` to find such
upper bounds, and print a `remark` if the event kind never occurred and no host kind declares it.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from simharness.simulator.engine.records import ENGINE_EVENTS, OPERATION
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.assertions import Verdict

_COUNTING_ASSERTIONS: Final = ("event_count", "event_rate")


def bounded_kind(verdict: Verdict) -> str | None:
    """Return the event kind if the verdict is a Pass that only limits the number of events; else None."""
    upper_only = verdict.kind in _COUNTING_ASSERTIONS and not verdict.parameters.get("min")
    return str(verdict.parameters["event_kind"]) if upper_only and verdict.outcome == "Pass" else None


def recordable_event_kinds(kinds: Iterable[Kind | None]) -> tuple[tuple[str, ...], bool]:
    """Return the event kinds that these host kinds and the engine record, and whether the list is complete.

    The list is incomplete if a host kind does not declare its events, or could not be loaded (None).
    """
    known = [*ENGINE_EVENTS, OPERATION]
    complete = True
    for kind in kinds:
        if kind is None or kind.event_kinds is None:
            complete = False
        else:
            known += kind.event_kinds
            complete = complete and not kind.records_other_events
    return tuple(dict.fromkeys(known)), complete


def remark(name: str, near: Sequence[str], *, complete: bool) -> str:
    """Return the remark about an event kind that never occurred and that no host is known to record.

    Args:
        name: The kind.
        near: The kinds that are known, or that occurred in the run.
        complete: Whether every host declares its event kinds.
    """
    from difflib import get_close_matches  # noqa: PLC0415  # slow to import, and rarely needed

    fact = f"no {name} occurred at all"
    close = get_close_matches(name, sorted(near), n=1)
    if close:
        return f"{fact}: was {close[0]} meant?"
    if complete:
        return f"{fact}, and no host of this scenario records such a thing"
    return f"{fact}: is that how it is spelt?"
