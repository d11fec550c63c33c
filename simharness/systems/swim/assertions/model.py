"""The assertion `swim_rules_hold`, which turns a violation of the protocol model into a failure.

A SWIM node with `check_model = true` runs in lockstep with an executable model of the protocol
(`swim/model/`). When the node breaks one of the model's rules, its host records a `SwimRuleBroken`
event. This module only watches for that event and formats the report.
"""

from typing import ClassVar, Final

from simharness import NS_PER_MS, Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription

RULE_BROKEN: Final = "SwimRuleBroken"


class SwimRulesHold(SafetyAssertion, frozen=True, kw_only=True, tag="swim_rules_hold"):
    """No node breaks a rule of the protocol.

    It judges the nodes with `check_model = true`, and is Inconclusive if none of them sends a probe.

    Example:
        >>> from simharness.systems.swim.assertions import SwimRulesHold
        >>> assertions = (SwimRulesHold(),)
    """

    explains_itself: ClassVar[bool] = True

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        modelled_peers = set()
        for peer in scenario.peers:
            # A stage nests its SWIM settings under `node`.
            swim_config = (peer.kind_config.get("node") or {}) if peer.kind == "stage" else peer.kind_config
            if swim_config.get("check_model"):
                modelled_peers.add(peer.id)
        return _SwimRulesHoldChecker(modelled_peers)


class _SwimRulesHoldChecker(Checker):
    """Fails at the first broken rule. To pass, a modelled peer must have sent a probe, which shows that a model ran."""

    def __init__(self, modelled_peers: set[str]) -> None:
        super().__init__()
        self._modelled_peers = modelled_peers
        self._model_has_run = False

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the broken rules and the probes of all nodes."""
        return (
            Subscription(RULE_BROKEN, "", "", self.on_rule_broken),
            Subscription("SwimProbeSent", "", "", self.on_probe),
        )

    def on_probe(self, _at_ns: int, host: str | None, _event: Payload, _key: int) -> None:
        """Note that a model has had something to judge."""
        if host in self._modelled_peers:
            self._model_has_run = True

    def on_rule_broken(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail, and explain which rule was broken."""
        if self.outcome is None:
            self.note = _describe_violation(host, event)
            self.broken_rule = event["rule"]
            self.conclude("Fail", EvidenceRef(at_ns, "", key))

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Pass if a model ran and the run was not `cut` short."""
        if self._model_has_run:
            self.pass_unless_cut(cut)
        else:
            self.inconclusive(
                "no node of the bundled SWIM with `check_model = true` sent a probe",
                "Set that option, on a node that has peers",
            )


def _describe_violation(host: str | None, event: Payload) -> str:
    """Format a `SwimRuleBroken` event: the rule, then the node's steps that led to the violation."""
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
        summary, *details = step["lines"]
        lines.append(f"at {step['at_ns'] // NS_PER_MS} ms, {host} {summary}")
        lines.extend(f"    {detail}" for detail in details)
    return "\n".join(lines)
