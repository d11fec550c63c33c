"""The assertions that a scenario has without declaring them."""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import msgspec

from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.process_formats.program_events import PROCESS_KINDS, PROGRAM_FAILED
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Stall
from simharness.simulator.scenario.scenario import PeerDecl, Scenario

_class: Any = cache(assertion_class)
"""A property needs a class after each step, and the lookup is slow."""


def default_assertions(peers: Iterable[PeerDecl], declared: Sequence[Assertion]) -> tuple[Assertion, ...]:
    """Return the claim that no program fails (ruling V20), unless the scenario counts the failures of all programs itself."""
    if not any(peer.kind in PROCESS_KINDS for peer in peers):
        return ()
    event_count = _class("event_count")
    counts = (assertion for assertion in declared if isinstance(assertion, event_count))
    has_own = any(count.event_kind == PROGRAM_FAILED and count.peer is None for count in counts)
    return () if has_own else (event_count(event_kind=PROGRAM_FAILED, max=0),)


def with_default_assertions(scenario: Scenario) -> Scenario:
    """Return a scenario with `default_assertions` after its own, and with those that guard a replay (rulings V25, SV8).

    A saved scenario may outlive the code that it was found for. Then it tests nothing, and must not pass.
    """
    if not any(peer.kind in PROCESS_KINDS for peer in scenario.peers):
        return scenario
    guards = {
        "stalls_occur": any(isinstance(fault, Stall) and fault.line for fault in scenario.mutations),
        "test_applies": scenario.test is not None,
    }
    needed = [_class(name)() for name, is_needed in guards.items() if is_needed]
    added = (
        *default_assertions(scenario.peers, scenario.assertions),
        *[guard for guard in needed if guard not in scenario.assertions],
    )
    return msgspec.structs.replace(scenario, assertions=(*scenario.assertions, *added)) if added else scenario
