"""`swim_rules_hold`: no node breaks a rule of the model."""

from typing import ClassVar, Final

from simharness import NS_PER_MS, Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription

RULE_BROKEN: Final = "SwimRuleBroken"


class SwimRulesHold(SafetyAssertion, frozen=True, kw_only=True, tag="swim_rules_hold"):
    """No node breaks a rule of the protocol.

    It judges the nodes with `check_model = true`, and is Inconclusive if none of them sends a probe.
    """

    explains_itself: ClassVar[bool] = True

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        tables = {peer.id: peer.kind_config.get("node") or peer.kind_config for peer in scenario.peers}
        return _SwimRulesHoldChecker({host for host, table in tables.items() if table.get("check_model")})


class _SwimRulesHoldChecker(Checker):
    def __init__(self, modelled: set[str]) -> None:
        super().__init__()
        self._modelled, self._has_run = modelled, False

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the broken rules of all nodes."""
        return (Subscription(RULE_BROKEN, "", "", self.on_broken), Subscription("SwimProbeSent", "", "", self.on_probe))

    def on_probe(self, _at_ns: int, host: str | None, _event: Payload, _key: int) -> None:
        """Note that a model has had something to judge."""
        self._has_run |= host in self._modelled

    def on_broken(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail at the first one."""
        if self.outcome is None:
            self.note, self.broken_rule = _explain(host, event), event["rule"]
            self.conclude("Fail", EvidenceRef(at_ns, "", key))

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """No rule was broken."""
        self.conclude("Pass" if self._has_run and not cut else "Inconclusive")


def _explain(host: str | None, event: Payload) -> str:
    from simharness.systems.swim.model.lockstep import RULES  # noqa: PLC0415  # slow to import

    lines = [
        f"{host} broke the rule {event['rule']}",
        f"rule:     {event['sentence']}",
        f"expected: {event['expected']}",
        f"seen:     {event['seen']}",
        f"source:   {RULES[event['rule']].location}",
        f"to allow: pytest --sim-option=swim.rule_off={event['rule']}",
    ]
    for step in event["steps"]:
        first, *rest = step["lines"]
        lines += [f"at {step['at_ns'] // NS_PER_MS} ms, {host} {first}", *[f"    {line}" for line in rest]]
    return "\n".join(lines)
