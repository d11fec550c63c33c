"""A failed recovery is told from the heal or restart onwards."""

import re
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.extension import Assertion
from simharness.report.html.run_page import history_of
from simharness.report.story.failure_history import history_lines, most_relevant
from simharness.report.story.run_report import record_run
from simharness.report.story.run_story import Story
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl
from simharness.support.units import NS_PER_MS
from simharness.support.units import NS_PER_S as S
from simharness.systems.swim.assertions import (
    AllAliveAt,
    AllAliveThroughout,
    ConvergenceAfter,
    DeadPeerResurrectsWithin,
    PeerDetectedDeadWithin,
)
from tests.systems.swim import paper_swim

PEERS = ("a", "b", "c")
LINK = LinkPolicy(
    latency_ns=5 * NS_PER_MS,
    jitter_stddev_ns=NS_PER_MS,
    loss_prob_ppm=0,
    reorder_prob_ppm=0,
    bandwidth_bps=100_000_000,
    cold_dial_penalty_ns=0,
    cache_warm_after_ns=1,
    cache_invalidate_after_idle_ns=3600 * S,
)
KILL = sim.fault.PeerKill(at_ns=2 * S, peer="a")
RESTART = (KILL, sim.fault.PeerResurrect(at_ns=8 * S, peer="a"))
PARTITION = (sim.fault.Partition(at_ns=2 * S, peers_a=("a",), peers_b=("b", "c")), sim.fault.Heal(at_ns=8 * S))
ALL_ALIVE = AllAliveAt(at_ns=15 * S, peers=PEERS)


class NeverForgives(sim.Node):
    """Sends a heartbeat each second. Three silent seconds make a peer Dead, for good."""

    writes_to_dead = True

    def on_start(self) -> None:
        self.others = [peer for peer in PEERS if peer != self.id]
        self.silence = dict.fromkeys(self.others, 0)
        for peer in self.others:
            self.record("SwimTransition", peer=peer, to="Alive")
        self.after(S, self.beat)

    def beat(self) -> None:
        self.after(S, self.beat)
        for peer in self.others:
            if self.silence[peer] <= 3 or self.writes_to_dead:
                self.send(peer, "heartbeat")
            self.silence[peer] += 1
            if self.silence[peer] == 4:
                self.record("SwimTransition", peer=peer, to="Dead")

    def on_heartbeat(self, sender: str) -> None:
        if self.silence[sender] <= 3:
            self.silence[sender] = 0


class Silent(NeverForgives):
    writes_to_dead = False


NEVER_FORGIVES = sim.JsonKind(f"{__name__}:NEVER_FORGIVES", NeverForgives)
SILENT = sim.JsonKind(f"{__name__}:SILENT", Silent)


def nodes(kind: Any) -> sim.Scenario:
    peers = tuple(
        sim.scenario.PeerDecl(id=peer, kind=kind.kind_tag, initial_state="ready", tick_period_ns_override=S)
        for peer in PEERS
    )
    return sim.Scenario(name="nodes", seed=1, duration_ns=10 * S, default_link=LINK, peers=peers, meshes=(MeshDecl(),))


def story(cluster: sim.Scenario, faults: Sequence[Any], assertion: Assertion, room: int = 14) -> list[str]:
    """Return the rows of the short report."""
    scenario = replace(cluster, mutations=tuple(faults), assertions=(assertion,), duration_ns=16 * S)
    run, _ = record_run(scenario, KINDS, "")
    history = most_relevant(history_of(run, KINDS), room)
    return [" ".join(line.split()) for line in history_lines(history, is_brief=True)]


def has_row(rows: Sequence[str], pattern: str) -> bool:
    return any(re.match(pattern, row) for row in rows)


@pytest.mark.parametrize("faults", [RESTART, PARTITION], ids=["restart", "heal"])
@pytest.mark.parametrize(
    "assertion",
    [
        ALL_ALIVE,
        AllAliveThroughout(window_start_ns=15 * S, window_end_ns=16 * S, peers=PEERS),
        ConvergenceAfter(after_ns=8 * S, within_ns=7 * S, peers=PEERS),
        DeadPeerResurrectsWithin(peer="a", after_ns=8 * S, within_ns=7 * S),
    ],
    ids=lambda assertion: type(assertion).__name__,
)
def test_the_first_messages_after_the_repair_are_listed(faults: Sequence[Any], assertion: Assertion) -> None:
    rows = story(nodes(NEVER_FORGIVES), faults, assertion)
    assert has_row(rows, r"8\.000 s network: end of `(a down|network cut: a \| b, c)`")
    assert has_row(rows, r"[89]\.\d+ s a to [bc]: heartbeat arrived")
    assert has_row(rows, r"[89]\.\d+ s [bc] to a: heartbeat arrived")
    assert not has_row(rows, r".* lost, ")


def test_the_report_says_if_there_was_no_message() -> None:
    rows = story(nodes(SILENT), RESTART, DeadPeerResurrectsWithin(peer="a", after_ns=8 * S, within_ns=7 * S))
    assert "15.000 s b to a: no message was sent since 8.000 s" in rows
    assert has_row(rows, r"15\.000 s a to b: messages since 8\.000 s: \d sent")
    assert "15.000 s b: b holds a Dead" in rows


def test_a_message_that_was_in_flight_at_the_restart_is_listed() -> None:
    faults = (KILL, sim.fault.PeerResurrect(at_ns=8_100 * sim.NS_PER_MS, peer="a"))
    cluster = replace(nodes(NEVER_FORGIVES), default_link=sim.scenario.LinkPolicy(latency_ns=S // 2))
    rows = story(cluster, faults, AllAliveAt(at_ns=15 * S, peers=("a", "b")))
    assert has_row(rows, r"8\.5\d+ s b to a: heartbeat arrived")


def test_the_story_begins_at_the_last_repair_that_concerns_the_two_peers() -> None:
    second_outage = (replace(KILL, at_ns=9 * S), sim.fault.PeerResurrect(at_ns=10 * S, peer="a"))
    other_outage = (sim.fault.PeerKill(at_ns=11 * S, peer="c"), sim.fault.PeerResurrect(at_ns=12 * S, peer="c"))
    faults = (*RESTART, *second_outage, *other_outage)
    rows = story(nodes(NEVER_FORGIVES), faults, AllAliveAt(at_ns=15 * S, peers=("a", "b")))
    assert has_row(rows, r"10\.000 s network: end of `a down`")


def test_a_missed_death_is_told_from_the_crash() -> None:
    rows = story(nodes(NEVER_FORGIVES), [KILL], PeerDetectedDeadWithin(peer="a", after_ns=2 * S, within_ns=2 * S))
    assert has_row(rows, r"2\.000 s network: start of `a down`")
    assert has_row(rows, r"3\.\d+ s b to a: heartbeat lost, host killed")
    assert "4.000 s b: b holds a Alive" in rows


def test_events_about_a_third_peer_are_left_out() -> None:
    rows = story(nodes(NEVER_FORGIVES), RESTART, AllAliveAt(at_ns=15 * S, peers=("a", "b")), room=100)
    assert has_row(rows, r"8\.000 s a: SwimTransition peer=b to=Alive")
    assert not has_row(rows, r"8\.000 s a: SwimTransition peer=c")


def test_a_belief_that_begins_after_the_repair_keeps_its_causes() -> None:
    """The heal comes just too late for the last heartbeat."""
    partition, _ = PARTITION
    faults = (partition, sim.fault.Heal(at_ns=4 * S + S // 2))
    rows = story(nodes(NEVER_FORGIVES), faults, ALL_ALIVE)
    assert has_row(rows, r"4\.500 s network: end of")
    assert has_row(rows, r"5\.000 s \w: SwimTransition peer=\w to=Dead")
    assert has_row(rows, r"15\.000 s \w to \w: messages since 5\.000 s")


class DropsNewsOfTheDead(paper_swim.Swim):
    def apply(self, peer: str, state: str, incarnation: int) -> None:
        if peer not in self.members("Dead"):
            super().apply(peer, state, incarnation)


DROPS_NEWS = sim.JsonKind(f"{__name__}:DROPS_NEWS", DropsNewsOfTheDead)


@pytest.mark.slow
def test_the_ignored_refutation_fits_a_short_report() -> None:
    faults = (KILL, sim.fault.PeerResurrect(at_ns=12 * S, peer="a"))
    rows = story(nodes(DROPS_NEWS), faults, AllAliveAt(at_ns=16 * S, peers=PEERS), room=9)
    assert has_row(rows, r"12\.\d+ s a to [bc]: sync arrived")
    assert '["a","Alive",1]' in "".join(rows)


@pytest.mark.slow
def test_a_false_suspicion_is_told_without_the_start_and_later_losses() -> None:
    cut = sim.fault.Partition(at_ns=8 * S, peers_a=("a",), peers_b=("b",))
    stay_alive = AllAliveThroughout(window_start_ns=8 * S, window_end_ns=16 * S, peers=PEERS)
    rows = story(nodes(paper_swim.variant("helper_drops_seq")), [cut], stay_alive)
    assert sum("SwimIncarnationBumped to=0" in row for row in rows) <= 1
    *_, last_row, _note = rows
    assert "to=Suspect" in last_row


def test_the_message_that_caused_the_evidence_ranks_first() -> None:
    first_bump = sim.EventCount(event_kind="SwimIncarnationBumped", peer="a", max=1)
    faults = tuple(replace(fault, at_ns=fault.at_ns + 20 * S) for fault in PARTITION)  # so that transitions are rare
    scenario = replace(nodes(paper_swim.variant("correct")), mutations=faults, assertions=(first_bump,))
    run, _ = record_run(replace(scenario, duration_ns=32 * S), KINDS, "")
    bump, rumour, *_ = Story(run).timeline.influences
    assert isinstance(rumour.record, Message)
    assert (rumour.record.target, rumour.at_ns) == ("a", bump.at_ns)
