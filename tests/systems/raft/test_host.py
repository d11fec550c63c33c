"""The kinds `raft` and `raft_client`: conformance, and the errors of their scenarios."""

from typing import Any

import msgspec
import pytest
from hypothesis import strategies as st

from simharness import NS_PER_S, load, simulate
from simharness.simulator.disk.crash import CrashDisk
from simharness.simulator.hosts.host import HostContext, Wire
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.conformance import HostKindConformance
from simharness.support.errors import ScenarioError
from simharness.systems.raft.kind import KIND_CLIENT, KIND_SERVER
from simharness.systems.raft.messages import (
    Appended,
    AppendEntries,
    Entry,
    InstallSnapshot,
    Reply,
    Request,
    RequestVote,
    Vote,
)
from tests.documents import ROOT

OTHER = st.sampled_from(("b", "c"))
SMALL = st.integers(0, 5)
ENTRIES = st.lists(st.builds(Entry, SMALL, st.just('["x.0",1,"k",7]')), max_size=3).map(tuple)
REQUESTS = st.builds(
    Request, client=OTHER, session=OTHER, number=SMALL, call=st.just("put"), key=st.just("k"), value=SMALL
)
REPLIES = st.builds(Reply, number=SMALL, refused=st.booleans(), value=SMALL, leader=OTHER | st.none())


class TestServer(HostKindConformance):
    kind = KIND_SERVER

    def messages(self) -> st.SearchStrategy[Any]:
        snapshot = {"last_index": SMALL, "last_term": SMALL, "state": st.just("{}")}
        append = {"previous_index": SMALL, "previous_term": SMALL, "entries": ENTRIES, "commit_index": SMALL}
        return st.one_of(
            st.builds(RequestVote, term=SMALL, candidate=OTHER, last_index=SMALL, last_term=SMALL),
            st.builds(Vote, term=SMALL, voter=OTHER, granted=st.booleans()),
            st.builds(AppendEntries, term=SMALL, leader=OTHER, sent_at_ns=SMALL, **append),
            st.builds(InstallSnapshot, term=SMALL, leader=OTHER, sent_at_ns=SMALL, **snapshot),
            st.builds(Appended, term=SMALL, follower=OTHER, success=st.booleans(), match_index=SMALL, sent_at_ns=SMALL),
            REQUESTS,
            REPLIES,
        )


class TestClient(HostKindConformance):
    kind = KIND_CLIENT

    def build(self, seed: int = 0) -> Any:
        """A client cannot do without servers: the other peers are some."""
        facts = PeerFacts(id="a", initial_state="ready", tick_period_ns=1, peer_ids=self.peer_ids)
        config = resolve_config(self.kind, {}, facts).config
        kinds = ("raft_client", "raft", "raft")
        peers = [
            PeerDecl(id=peer, kind=kind, initial_state="ready", kind_config=config)
            for peer, kind in zip(self.peer_ids, kinds, strict=True)
        ]
        return self.kind.new(
            HostContext(
                host_id="a",
                config=config,
                initial_state="ready",
                tick_period_ns=1,
                rng=Root(seed).host_rng("a"),
                peers=tuple(peers),
                disk=CrashDisk(),
            )
        )

    def messages(self) -> st.SearchStrategy[Any]:
        return st.one_of(REPLIES, REQUESTS)


def test_a_payload_has_to_be_what_its_tag_says() -> None:
    payload = msgspec.json.encode(Reply(number=1))
    assert KIND_SERVER.codec.decode(Wire("Reply", payload)) == Reply(number=1)
    for wire in (Wire("Vote", payload), Wire("Reply", b"{}"), Wire("Reply", payload[:-1])):
        with pytest.raises(ValueError, match=r"."):
            KIND_SERVER.codec.decode(wire)


@pytest.mark.parametrize(
    ("table", "kind", "expected"),
    [
        ('bugs = ["none"]', "raft", "field: raft.bugs[0]\nrule: "),
        ("keys = 0", "raft", "field: raft.keys\nrule: must be an integer from 1 to"),
        ("key = 1", "raft", "field: raft.key\nrule: unknown field"),
        ("", "raft_client", "field: peers[0].kind\nrule: a raft_client needs at least one peer of kind raft"),
    ],
)
def test_mistakes_are_named(table: str, kind: str, expected: str) -> None:
    text = f"""
name = "t"
seed = 1
duration_ns = 500_000_000
[raft]
{table}
[default_tick]
period_ns = 50_000_000
[default_link]
latency_ns = 0
jitter_stddev_ns = 0
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 1_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 0
[[peers]]
id = "a"
kind = "{kind}"
initial_state = "ready"
"""
    with pytest.raises(ScenarioError) as caught:
        loads(text, Kinds())
    assert expected in str(caught.value)


def test_a_client_takes_commands() -> None:
    """One client writes a key that no workload uses, and the other one reads it."""
    put = GiveCommand(at_ns=2 * NS_PER_S, peer="x", call="put", key="mine", argument=7)
    get = GiveCommand(at_ns=3 * NS_PER_S, peer="y", call="get", key="mine")
    healthy = load(ROOT / "scenarios/raft/healthy.toml")
    run = simulate(msgspec.structs.replace(healthy, mutations=(put, get), duration_ns=4 * NS_PER_S))
    assert {"kind": "Operation", "type": "ok", "id": "command 1", "result": 7} in [event.event for event in run.events]
