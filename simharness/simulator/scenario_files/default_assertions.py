"""Add the assertions that a scenario with programs gets without declaring them.

A program is a peer that runs as a real process. Its failure is only an event, so without an
assertion about that event the run would pass.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import msgspec

from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.process_formats.program_events import PROCESS_KINDS, PROGRAM_FAILED
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Stall
from simharness.simulator.scenario.scenario import PeerDecl, Scenario

_cached_assertion_class: Any = cache(assertion_class)
"""A property looks up a class after every step, and the registry is too slow for that."""


def default_assertions(peers: Iterable[PeerDecl], declared: Sequence[Assertion]) -> tuple[Assertion, ...]:
    """Return the assertion that no program fails, unless `declared` already counts all program failures."""
    if not any(peer.kind in PROCESS_KINDS for peer in peers):
        return ()
    event_count = _cached_assertion_class("event_count")
    counts = (assertion for assertion in declared if isinstance(assertion, event_count))
    if any(count.event_kind == PROGRAM_FAILED and count.peer is None for count in counts):
        return ()
    return (event_count(event_kind=PROGRAM_FAILED, max=0),)


def with_default_assertions(scenario: Scenario) -> Scenario:
    """Append the `default_assertions` to a scenario, and guards against its becoming outdated.

    After the code under test has changed, the faults of a saved scenario may no longer occur. The
    guards then make the run Inconclusive instead of letting it pass. This function is idempotent.
    """
    if not any(peer.kind in PROCESS_KINDS for peer in scenario.peers):
        return scenario
    guards = []
    if any(isinstance(fault, Stall) and fault.line for fault in scenario.mutations):
        guards.append(_cached_assertion_class("stalls_occur")())
    if scenario.test is not None:
        guards.append(_cached_assertion_class("test_applies")())
    added = list(default_assertions(scenario.peers, scenario.assertions))
    added += [guard for guard in guards if guard not in scenario.assertions]
    if not added:
        return scenario
    return msgspec.structs.replace(scenario, assertions=(*scenario.assertions, *added))
