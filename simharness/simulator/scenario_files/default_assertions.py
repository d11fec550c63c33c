"""Add the assertions that a scenario with external hosts gets without declaring them.

The failure of such a host is only an event, so without an assertion about that event the run would pass.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import msgspec

from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.plugins.external_peers import external_kind, external_peers
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.scenario import PeerDecl, Scenario

_cached_assertion_class: Any = cache(assertion_class)
"""A property looks up a class after every step, and the registry is too slow for that."""


def default_assertions(peers: Iterable[PeerDecl], declared: Sequence[Assertion]) -> tuple[Assertion, ...]:
    """Return the assertion that no external host fails, unless `declared` already counts all such failures."""
    if not any(external_kind(peer.kind) for peer in peers):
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
    if not external_peers(scenario):
        return scenario
    guard_kinds = dict.fromkeys(fault.guard() for fault in scenario.mutations)
    guards = [_cached_assertion_class(kind)() for kind in guard_kinds if kind is not None]
    if scenario.test is not None:
        guards.append(_cached_assertion_class("test_applies")())
    added = list(default_assertions(scenario.peers, scenario.assertions))
    added += [guard for guard in guards if guard not in scenario.assertions]
    if not added:
        return scenario
    return msgspec.structs.replace(scenario, assertions=(*scenario.assertions, *added))
