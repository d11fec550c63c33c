"""Lets a sweep plan the examples of a service test as a search does. Its rows hold plans and findings as text (ruling SV14)."""

import zlib
from base64 import b64decode, b64encode
from collections import Counter
from typing import Any, Final

from msgspec import DecodeError, msgpack

from simharness.model.errors import InputError
from simharness.model.interactions import Site
from simharness.search.site_list import Pair, SiteList
from simharness.services.outcomes import Way
from simharness.services.planner import Findings, Plan, Planner, Sighting

_MAX_LAG: Final = 1_024
"""A cluster has more cores than one machine."""
_Findings = tuple[list[tuple[tuple[Pair, Way], Sighting]], list[tuple[Site, int]], list[Pair], bool]


class SweepRounds:
    """The `Rounds` of a service test. `shared_seed` is that of `Planner`."""

    def __init__(self, shared_seed: int | None) -> None:
        self._planner = Planner(SiteList(), shared_seed, _MAX_LAG)
        self._running = 0

    def next_plan(self) -> str | None:
        """Return the plan of one more example; None if that needs an earlier result first."""
        plans = self._planner.upcoming()
        if self._running == len(plans):
            return None
        self._running += 1
        return _encode(plans[self._running - 1])

    def enter(self, findings: str) -> None:
        """Enter what the oldest running example has found. The text is empty if it has not followed its plan."""
        found = Findings()
        if findings:
            seen, visits, tried, has_effect = _decode(findings, _Findings, "findings")
            found = Findings(dict(seen), Counter(dict(visits)), tried, has_effect)
        plan = self._planner.take()
        self._planner.merge(plan.assignment, found, plan.number)
        self._running -= 1


def encode_findings(findings: Findings) -> str:
    """Return the text for `SweepRounds.enter`."""
    return _encode((list(findings.seen.items()), list(findings.visits.items()), findings.tried, findings.has_effect))


def decode_plan(text: str) -> Plan:
    """Return the plan for a text of `SweepRounds.next_plan`.

    Raises:
        InputError: If the text is damaged.
    """
    return _decode(text, Plan, "plan")  # type: ignore[no-any-return]  # it has that type


def _encode(value: object) -> str:
    return b64encode(zlib.compress(msgpack.encode(value))).decode()


def _decode(text: str, form: Any, field: str) -> Any:
    try:
        return msgpack.decode(zlib.decompress(b64decode(text)), type=form)
    except (ValueError, zlib.error, DecodeError):
        raise InputError(file="(row file)", field=field, rule="is damaged; remove the file, and sweep again") from None
