"""The properties find the bugs that are planted in a SWIM from the paper, and accept its harmless changes."""

import pytest

import simharness as sim
from simharness.stateful.seeded_examples import SeededExamples
from simharness.systems.swim import membership
from simharness.systems.swim.assertions import NoFlapWhileProbesOk
from tests.stateful.running import explore
from tests.systems.swim.paper_swim import Swim, variant

BUGS = {
    "stale_timer": ("ShortOutage", "none_dead_throughout"),
    "suspect_is_dead": ("ShortOutage", "none_dead_throughout"),
    "refute_stale": ("GossipFlap", "incarnation_rules_hold"),
    "helper_drops_seq": ("OneLinkCut", "all_alive_throughout"),
    "timer_reset": ("LastSurvivor", "peer_detected_dead_within"),
    "gossip_forever": ("TrafficIsBounded", "load_bounded"),
}
"""For each bug: a property that must find it, and the assertion that fails."""


def properties_of(kind, attributes=None, **options):
    member = membership.Member(kind, settle_ms=20_000, tolerated_outage_ms=2_000, **options)
    suite = membership.properties(member, **attributes or {})
    return {name: value for name, value in vars(suite).items() if isinstance(value, type)}


def failed_kinds(machine, examples):
    seeded = SeededExamples("example", machine)
    verdicts = [verdict for seed in range(examples) for verdict in seeded.example(seed).ran.run.verdicts]
    return {verdict.kind for verdict in verdicts if verdict.outcome == "Fail"}


@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_is_found(bug):
    name, assertion_kind = BUGS[bug]
    assert assertion_kind in failed_kinds(properties_of(variant(bug))[name], examples=2)


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("change", ["correct", "random_targets", "forget_dead", "start_suspect"])
def test_a_harmless_change_passes_every_property(change):
    for name, machine in properties_of(variant(change)).items():
        result, error = explore(machine)
        assert error is None, name
        assert all(result.goals.values()), name


@pytest.mark.slow
def test_only_the_library_tells_a_textbook_swim_from_one_that_flaps():
    """`no_flap_while_probes_ok` assumes members that distrust rumours, so it fails the correct code too."""
    attributes = {"assertions": (NoFlapWhileProbesOk.each_peer(suspicion_timeout_ms=5_000),)}
    machine = properties_of(variant("correct"), attributes)["GossipFlap"]
    assert failed_kinds(machine, examples=10) == {"no_flap_while_probes_ok"}


class HidesSuspicion(Swim):
    change = "helper_drops_seq"

    def record(self, kind, **fields):
        if fields.get("to") != "Suspect":
            super().record(kind, **fields)


HIDES_SUSPICION = sim.JsonKind(f"{__name__}:HIDES_SUSPICION", HidesSuspicion)


@pytest.mark.parametrize("name", ["OneLinkCut", "NoFlap", "NoHeadOfLineBlocking"])
def test_a_property_that_looks_for_suspicions_needs_a_member_that_reports_them(name):
    def premises(kind, **options):
        machine = properties_of(kind, max_peers=3, via=sim.strategies.relays(), **options)[name]
        goals = SeededExamples("example", machine).example(0).ran.goals
        return [is_reached for goal, is_reached in goals.items() if "no member reported Suspect" in goal.subject]

    assert premises(HIDES_SUSPICION) == [False]
    assert premises(HIDES_SUSPICION, has_suspect_state=False) == []
    assert premises(variant("correct")) == [True]


class SuspectsFirst(Swim):
    def ask_helpers(self, target, seq):
        if seq in self.waiting:
            self.apply(target, "Suspect", self.view[target][1])
        super().ask_helpers(target, seq)


class WithMetadata(Swim):
    """Each update carries a kilobyte, as with certificates or lists of services."""

    max_updates = 100

    def send(self, to, kind, updates, **fields):
        padded = [[*update, "x" * 1_000 * (index < self.max_updates)] for index, update in enumerate(updates)]
        super().send(to, kind, updates=padded, **fields)

    def merge(self, updates):
        super().merge([update[:3] for update in updates])


class WithCappedMetadata(WithMetadata):
    max_updates = 1


class NeverForgives(Swim):
    def apply(self, peer, state, incarnation):
        if self.view.get(peer, [None])[0] != "Dead":
            super().apply(peer, state, incarnation)


SUSPECTS_FIRST = sim.JsonKind(f"{__name__}:SUSPECTS_FIRST", SuspectsFirst)
WITH_METADATA = sim.JsonKind(f"{__name__}:WITH_METADATA", WithMetadata)
WITH_CAPPED_METADATA = sim.JsonKind(f"{__name__}:WITH_CAPPED_METADATA", WithCappedMetadata)
NEVER_FORGIVES = sim.JsonKind(f"{__name__}:NEVER_FORGIVES", NeverForgives)


@pytest.mark.slow
def test_a_member_may_declare_that_it_suspects_first():
    assert failed_kinds(properties_of(SUSPECTS_FIRST)["OneLinkCut"], examples=1) == {"all_alive_throughout"}
    assert not failed_kinds(properties_of(SUSPECTS_FIRST, suspects_first=True)["OneLinkCut"], examples=3)


@pytest.mark.slow
def test_a_member_may_declare_that_dead_is_final():
    assert failed_kinds(properties_of(NEVER_FORGIVES)["PartitionHeals"], examples=6)
    remaining = properties_of(NEVER_FORGIVES, dead_is_final=True)
    assert "PartitionHeals" not in remaining
    assert not failed_kinds(remaining["RandomFaults"], examples=4)


@pytest.mark.slow
@pytest.mark.parametrize(
    "network",
    [{"link": sim.links(latency_ms=80, jitter_ms=20, loss_ppm=50_000)}, {"via": sim.strategies.relays()}],
    ids=["lossy links", "relay"],
)
def test_another_network_raises_no_false_alarm(network):
    for name, machine in properties_of(variant("correct"), **network).items():
        assert not failed_kinds(machine, examples=2), name


@pytest.mark.parametrize(
    ("kind", "egress_bps", "fails"),
    [(WITH_METADATA, 20_000, True), (WITH_METADATA, 1_000_000, False), (WITH_CAPPED_METADATA, 20_000, False)],
    ids=["large messages", "wide relay", "capped messages"],
)
def test_head_of_line_blocking_needs_large_messages_and_a_narrow_relay(kind, egress_bps, fails):
    relay = sim.strategies.relays(egress_bps=egress_bps, queue_bytes=524_288)
    assert bool(failed_kinds(properties_of(kind, via=relay)["NoHeadOfLineBlocking"], examples=1)) == fails
