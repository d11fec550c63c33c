"""The assertions that a scenario has without declaring them."""

from collections.abc import Iterable
from typing import Any

import msgspec

from simharness.model.assertions import Assertion
from simharness.model.program_events import PROGRAM_FAILED, PROGRAM_KIND
from simharness.model.scenario import PeerDecl, Scenario
from simharness.registry import assertion_class


def default_assertions(peers: Iterable[PeerDecl], declared: Iterable[Assertion]) -> tuple[Assertion, ...]:
    """Return what a scenario claims without saying so: no program fails (ruling V20).

    A scenario that counts the failures of all its programs has replaced this claim.
    """
    if not any(peer.kind == PROGRAM_KIND for peer in peers):
        return ()
    event_count: Any = assertion_class("event_count")
    counts = (assertion for assertion in declared if isinstance(assertion, event_count))
    has_own = any(count.event_kind == PROGRAM_FAILED and count.peer is None for count in counts)
    return () if has_own else (event_count(event_kind=PROGRAM_FAILED, max=0),)


def with_default_assertions(scenario: Scenario) -> Scenario:
    """Return a scenario with `default_assertions` after its own."""
    added = default_assertions(scenario.peers, scenario.assertions)
    return msgspec.structs.replace(scenario, assertions=(*scenario.assertions, *added)) if added else scenario
