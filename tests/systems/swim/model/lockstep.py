"""Runs a scenario with the model beside each node."""

from collections.abc import Iterable
from typing import Any

import simharness as sim
from simharness.systems.swim.assertions.model import RULE_BROKEN
from simharness.systems.swim.strategies import with_model


def first_broken(scenario: sim.Scenario, *, bugs: Iterable[str] = ()) -> dict[str, Any] | None:
    """Return the event of the first broken rule. To break one, name planted bugs, or patch the node with `monkeypatch`."""
    events = sim.simulate(with_model(scenario, {"bugs": list(bugs)} if bugs else {})).trace.of_kind(RULE_BROKEN)
    return {"host": events[0].host, "at_ns": events[0].at_ns, **events[0].event} if events else None


def broken_rule(scenario: sim.Scenario, *, bugs: Iterable[str] = ()) -> str | None:
    """Return the name of the first broken rule."""
    event = first_broken(scenario, bugs=bugs)
    return None if event is None else str(event["rule"])
