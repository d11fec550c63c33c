"""Each rule of names, metadata and anti-entropy holds for the node, and fails for a node with one wrong line."""

import inspect
import textwrap
from typing import Any

import pytest

import simharness as sim
from simharness.systems.swim.anti_entropy import AntiEntropy
from simharness.systems.swim.dissemination import GossipQueue
from simharness.systems.swim.members import MemberList
from simharness.systems.swim.model.exchange_rules import ExchangeRule
from simharness.systems.swim.model.holdings import HoldingRule
from simharness.systems.swim.model.name_rules import NameRule
from simharness.systems.swim.model.rules import Rule
from simharness.systems.swim.names import Metadata, Names, Registry
from simharness.systems.swim.node import SwimNode
from simharness.systems.swim.outbox import Outbox
from simharness.systems.swim.strategies import short_fault, swim_cluster
from tests.systems.swim.model.lockstep import broken_rule

FIRST, SECOND, THIRD = sim.strategies.peer_ids(3)


def _own(peer: str) -> dict[str, Any]:
    return {
        "names": ["shared", *[f"{peer}-{number}" for number in range(5 if peer == FIRST else 3)]],
        "metadata": {"node_name": f"{peer}-{{instance}}"},
        "seeds": [SECOND if peer == FIRST else FIRST],
        **({"leave_at_ns": 3_000 * sim.NS_PER_MS} if peer == THIRD else {}),
    }


# The peers join and share a name. One restarts with other metadata, and one leaves.
CLUSTER = swim_cluster(
    {"peers": 3, "latency_ms": 10},
    duration_ms=15_000,
    own=_own,
    joining=True,
    script=tuple(short_fault("restart", 1_500, 200, (SECOND,), ())),
)

WRONG_LINES: dict[Rule, tuple[type, str, str, str]] = {
    HoldingRule.LATEST_OWNER_HAS_THE_NAME: (Registry, "live", "key=rank", "key=rank, reverse=True"),
    HoldingRule.LATEST_NAME_ENTRY_WINS: (Registry, "merge", "] = entry", "] = entry._replace(generation=1)"),
    HoldingRule.LATEST_METADATA_WINS: (Metadata, "merge", "] = entry", "] = entry._replace(node_name=None)"),
    HoldingRule.OWNER_WRITES_ITS_NAMES: (Registry, "merge", "max(self._clock, entry.timestamp + 1)", "self._clock"),
    HoldingRule.OWNER_WRITES_ITS_METADATA: (Metadata, "_correct", ">= own", "> own"),
    NameRule.ONLY_NEWS_IS_PASSED_ON: (SwimNode, "_absorb", "(entry, gossip=gossip)", "(entry)"),
    NameRule.PROBES_CARRY_THE_NEWS: (Names, "attach", "pending and not", "pending or not"),
    NameRule.LEAVING_PUSHES_WITHDRAWALS: (SwimNode, "farewell", "alive_members()", "alive_members()[1:]"),
    ExchangeRule.ROUNDS_KEEP_THEIR_TIME: (AntiEntropy, "start_round", "2 * self", "0 * self"),
    ExchangeRule.ROUNDS_REACH_EACH_PEER: (AntiEntropy, "_next_member", "[member]", "[self._seeds[0]]"),
    ExchangeRule.DIGEST_STATES_WHAT_IS_HELD: (AntiEntropy, "digest", "if not entry", "if entry"),
    ExchangeRule.EQUAL_STATES_HAVE_ONE_DIGEST: (AntiEntropy, "digest", "sorted([name", "list([name"),
    ExchangeRule.OTHER_DIGEST_GETS_THE_STATE: (SwimNode, "_compare", "request.digest == digest", "False"),
    ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK: (SwimNode, "_compare", "request.digest and not", "not"),
    ExchangeRule.STATE_IS_COMPLETE: (Outbox, "join_response", "everything()", "everything()[1:]"),
    NameRule.NAMES_FIT_THE_PACKET: (Names, "attach", "min(", "max("),
    HoldingRule.ONLY_OLD_TOMBSTONES_ARE_DELETED: (
        Registry,
        "disown",
        "return [",
        "return self.known.clear() or self.pending.clear() or [",
    ),
}

HARMLESS_LINES: dict[str, tuple[type, str, str, str]] = {
    "newest update first": (GossipQueue, "take", "order.sort(key=_priority)", "order.reverse()"),
    "more retransmissions": (GossipQueue, "enqueue", "self._multiplier", "self._multiplier + 1"),
    "larger refutation": (MemberList, "refute", "claim + 1", "claim + 2"),
    "small parts": (Outbox, "join_response", "cap and size + cost > cap", "part"),
    "one name per message": (Names, "pack", "NAMES_PER_MESSAGE", "1"),
    "oldest name first": (Registry, "take", "_least_sent_first", "list"),
    "faster clock": (Registry, "write", "+= 1", "+= 2"),
    "other hash": (AntiEntropy, "digest", "sha256", "blake2b"),
    "faster backoff": (AntiEntropy, "start_round", "2 * self", "3 * self"),
}


def _edit(monkeypatch: pytest.MonkeyPatch, part: type, method: str, old: str, new: str) -> None:
    function = getattr(part, method)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1
    scope = dict(function.__globals__)
    exec(source.replace(old, new), scope)  # noqa: S102  # the source of the project, with one change
    monkeypatch.setattr(part, method, scope[method])


def test_the_node_keeps_the_rules() -> None:
    """So each failure below is due to its wrong line."""
    assert broken_rule(CLUSTER) is None


@pytest.mark.parametrize("rule", [*HoldingRule, *NameRule, *ExchangeRule], ids=lambda rule: rule.name)
def test_a_wrong_line_breaks_its_rule(rule: Rule, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first broken rule names the cause."""
    _edit(monkeypatch, *WRONG_LINES[rule])
    assert broken_rule(CLUSTER) == rule.name


@pytest.mark.parametrize("change", HARMLESS_LINES)
def test_a_harmless_line_breaks_no_rule(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    _edit(monkeypatch, *HARMLESS_LINES[change])
    assert broken_rule(CLUSTER) is None
