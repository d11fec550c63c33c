"""Add up how far the examples of a search have reached: their actions, settings and rules. A Pass says so."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from simharness.processes.shared.service_events import (
    ACTION_ENDED,
    FAULTS_BEGAN,
    RULES_JUDGED,
    TEST_PEER,
    ActionOutcome,
)
from simharness.services.shared.service_table import table_of
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import printable
from simharness.support.secret_sources import known_secrets

_MAX_SETTINGS: Final = 8
_MAX_ERROR_CHARS: Final = 80


class Reach(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The totals of one example, or of several."""

    actions: dict[str, int] = {}
    """How often each allowed action has taken effect."""
    action_errors: dict[str, str] = {}
    """The latest error of each action that was refused or has failed."""
    settings: dict[str, int] = {}
    """How many examples had each drawn setting."""
    rules: dict[str, int] = {}
    """How many examples gave each rule something to judge."""
    doubts: dict[str, str] = {}
    """Why a rule may not hold, although no example has failed."""
    operations: int = 0
    timeouts: int = 0
    """How many of the workload's operations have timed out."""

    def add(self, other: "Reach") -> None:
        """Add another example."""
        self.actions = _sum(self.actions, other.actions)
        self.action_errors = self.action_errors | other.action_errors
        self.settings = _sum(self.settings, other.settings)
        self.rules = _sum(self.rules, other.rules)
        self.doubts = self.doubts | other.doubts
        self.operations += other.operations
        self.timeouts += other.timeouts

    def lines(self) -> Iterator[str]:
        """Yield a line each about the operations, actions, settings and rules, unless there is nothing to say."""
        if self.operations:
            yield f"{self.timeouts or 'None'} of the workload's {self.operations} operations timed out."
        if done := [f"{name} {count}" for name, count in self.actions.items() if count]:
            yield f"Actions that took effect: {', '.join(done)}."
        if self.settings:
            settings = [f"{text} ({count})" for text, count in sorted(self.settings.items())]
            omitted = f" and {len(settings) - _MAX_SETTINGS} more" if len(settings) > _MAX_SETTINGS else ""
            yield printable(f"Drawn settings (examples): {', '.join(settings[:_MAX_SETTINGS])}{omitted}.")
        yield from [f"In doubt: {name}; {reason}." for name, reason in self.doubts.items()]
        rules = {name: count for name, count in self.rules.items() if name not in self.doubts}
        if held := [name for name, count in rules.items() if count]:
            yield f"Rules that held: {', '.join(held)}."
            if idle := [name for name, count in rules.items() if not count]:
                yield f"Rules with nothing to judge: {', '.join(idle)}."
        elif rules:
            yield "No rule about the members' state had anything to judge; see `sim.workloads.Status`."

    def gaps(self) -> Iterator[str]:
        """Yield a phrase for each action that never took effect."""
        for name, count in self.actions.items():
            if not count and (error := self.action_errors.get(name)):
                beginning = known_secrets().mask(error)[:_MAX_ERROR_CHARS]  # a part of a secret would not be recognized
                yield f"the action {name}, which never succeeded ({printable(beginning)})"
            elif not count:
                yield f"the action {name}"


def reach_of(run: Run) -> Reach:
    """Read one example."""
    reach = Reach(settings=dict.fromkeys(drawn_settings_of(run.scenario), 1))
    records = (record for record in run.records if isinstance(record, EventRecord) and record.host_id == TEST_PEER)
    for event in (record.event for record in records):
        if event["kind"] == FAULTS_BEGAN:
            reach.actions = dict.fromkeys(event.get("actions", ()), 0) | reach.actions
        elif event["kind"] == ACTION_ENDED and event["outcome"] == ActionOutcome.DONE:
            reach.actions = _sum(reach.actions, {event["name"]: 1})
        elif event["kind"] == ACTION_ENDED:
            reach.actions.setdefault(event["name"], 0)
            reach.action_errors[event["name"]] = event["error"]
        elif event["kind"] == RULES_JUDGED:
            reach.rules = {name: int(has_judged) for name, has_judged in event["rules"].items()}
            reach.doubts = dict(event["doubts"])
            reach.operations = event["operations"]
            reach.timeouts = event["timeouts"]
    return reach


def drawn_settings_of(scenario: Scenario) -> Iterable[str]:
    """Describe the settings of a service test's scenario that differ from their defaults."""
    services = table_of(scenario).services
    return [
        f"{text} of {name}" if len(services) > 1 else text
        for name, service in services.items()
        for text in service.drawn
    ]


def _sum(first: Mapping[str, int], second: Mapping[str, int]) -> dict[str, int]:
    totals = Counter(first)
    totals.update(second)  # unlike `+`, this keeps zeros
    return dict(totals)
