"""Each rule of names, metadata and anti-entropy holds for the node, and fails for a node with one wrong line."""

import inspect
import textwrap
from typing import Any

import pytest

import simharness as sim
from simharness.systems.swim.anti_entropy import AntiEntropy
from simharness.systems.swim.model import lockstep, name_rules
from simharness.systems.swim.model.exchange_rules import ExchangeRule
from simharness.systems.swim.model.name_rules import NameRule
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.names import Metadata, Names, Registry
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.outbox import Outbox
from simharness.systems.swim.strategies import short_fault, swim_cluster
from tests.systems.swim.model.lockstep import broken_rule

FIRST, SECOND, THIRD = sim.peer_ids(3)


def _own(peer: str) -> dict[str, Any]:
    return {
        "names": ["shared", *[f"{peer}-{number}" for number in range(3)]],
        "metadata": {"node_name": f"{peer}-{{instance}}"},
        "seeds": [SECOND if peer == FIRST else FIRST],
        **({"leave_at_ns": 3_000 * sim.NS_PER_MS} if peer == THIRD else {}),
    }


# The peers join and share a name. One restarts with other metadata, and one leaves.
CLUSTER = swim_cluster(
    {"peers": 3, "latency_ms": 10},
    duration_ms=5_000,
    own=_own,
    joining=True,
    script=tuple(short_fault("restart", 1_500, 200, (SECOND,), ())),
)

WRONG_LINES: dict[Rule, tuple[type, str, str, str]] = {
    NameRule.LATEST_OWNER_HAS_THE_NAME: (Registry, "live", "key=rank", "key=rank, reverse=True"),
    NameRule.LATEST_NAME_ENTRY_WINS: (Registry, "merge", "] = entry", "] = entry._replace(generation=1)"),
    NameRule.LATEST_METADATA_WINS: (Metadata, "merge", "] = entry", "] = entry._replace(node_name=None)"),
    NameRule.OWNER_WRITES_ITS_NAMES: (Registry, "merge", "max(self._clock, entry.timestamp + 1)", "self._clock"),
    NameRule.OWNER_WRITES_ITS_METADATA: (Metadata, "_correct", ">= own", "> own"),
    NameRule.ONLY_NEWS_IS_PASSED_ON: (SwimNode, "_absorb", "(entry, gossip=gossip)", "(entry)"),
    NameRule.PROBES_CARRY_THE_NEWS: (Names, "attach", "pending and not", "pending or not"),
    NameRule.LEAVING_PUSHES_WITHDRAWALS: (SwimNode, "farewell", "alive_members()", "alive_members()[1:]"),
    ExchangeRule.ROUNDS_KEEP_THEIR_TIME: (AntiEntropy, "start_round", "2 * self", "3 * self"),
    ExchangeRule.ROUND_ASKS_SEEDS_AND_NEXT_MEMBER: (AntiEntropy, "_next_member", "self._previous = member", "pass"),
    ExchangeRule.DIGEST_STATES_WHAT_IS_HELD: (AntiEntropy, "digest", "if not entry", "if entry"),
    ExchangeRule.OTHER_DIGEST_GETS_THE_STATE: (SwimNode, "_compare", "request.digest == digest", "False"),
    ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK: (SwimNode, "_compare", "request.digest and not", "not"),
    ExchangeRule.STATE_IS_COMPLETE: (Outbox, "join_response", "everything()", "everything()[1:]"),
    ExchangeRule.STATE_FILLS_ITS_MESSAGES: (Names, "pack", "NAMES_A_MESSAGE", "1"),
}


@pytest.fixture(autouse=True)
def _only_these_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lockstep, "GROUPS", name_rules.GROUPS)


def test_the_node_keeps_the_rules() -> None:
    """So each failure below is due to its wrong line."""
    assert broken_rule(CLUSTER) is None


@pytest.mark.parametrize("rule", [*NameRule, *ExchangeRule], ids=lambda rule: rule.name)
def test_a_wrong_line_breaks_its_rule(rule: Rule, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first broken rule names the cause."""
    part, method, right, wrong = WRONG_LINES[rule]
    function = getattr(part, method)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(right) == 1
    scope = dict(function.__globals__)
    exec(source.replace(right, wrong), scope)  # noqa: S102  # the source of the project, with one change
    monkeypatch.setattr(part, method, scope[method])
    assert broken_rule(CLUSTER) == rule.name
