"""The reference shapes of Layer B: what the stale refutes cost, and what is left of it in the fixed source."""

from functools import cache

import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.loader import load
from tests.lint.check import ROOT
from tests.systems.swim.cases.base import MS, SECOND, base, run, run_scenario
from tests.systems.swim.cases.claimant import Claim, kinds, with_claims
from tests.systems.swim.shapes import KEPT, STALE_REFUTES, Figures, measured, middle, peak, r1, r2, r4

SEEDS = range(1, 21)


@pytest.mark.parametrize(("bugs", "incarnation"), [([], 1), (["REFUTE_STALE_CLAIM"], 50)])
def test_r0_one_stale_claim_fifty_times(bugs: list[str], incarnation: int) -> None:
    """R0: fifty Pings that carry (self, Suspect, 0) raise the incarnation once, or fifty times; a current claim counts."""
    claims = [Claim(SECOND + place * MS, "a", "a", "Suspect", 0) for place in range(50)]
    document = with_claims(base(["a"], bugs=bugs, duration_ns=5 * SECOND), claims, message="Ping")
    done = run(document, kinds=kinds())
    assert len(done.events("MessageReceived", "a", message_kind="swactor_dist::Ping")) == 50
    assert peak(done, "a") == incarnation
    current = Claim(2 * SECOND, "a", "a", "Suspect", incarnation)
    document = with_claims(base(["a"], bugs=bugs, duration_ns=5 * SECOND), [*claims, current], message="Ping")
    assert peak(run(document, kinds=kinds()), "a") == incarnation + 1


@pytest.mark.slow
@pytest.mark.parametrize("bugs", [[], ["HEARSAY_OVER_EVIDENCE"]], ids=["current", "believing"])
@pytest.mark.parametrize("count", [3, 16])
def test_r1_one_suspicion_costs_one_incarnation(count: int, bugs: list[str]) -> None:
    """R1 and R1b over 8 seeds: exactly one refutation, whether the claim is verified first or believed at once."""
    for seed in range(1, 9):
        done = run(r1(count, seed, bugs), kinds=kinds())
        assert [(event.host, event["to"]) for event in done.events("SwimIncarnationBumped")] == [("p01", 1)], seed
        assert done.transitions("Dead") == [], seed


@pytest.mark.slow
def test_r1_a_claim_that_is_verified_first_suspects_nobody() -> None:
    """The told peer has heard the accused lately, asks it, and is answered: no state changes but to a newer Alive."""
    for seed in range(1, 9):
        done = run(r1(3, seed, []), kinds=kinds())
        assert [(event["from"], event["to"]) for event in done.transitions()] == [("Alive", "Alive")] * 2, seed


@pytest.mark.slow
def test_r1_stale_refutes_pay_for_every_copy() -> None:
    """R1 with the deployed rules: exactly 3 at every seed, for every copy of the claim still queued is answered."""
    for seed in range(1, 9):
        done = run(r1(3, seed, STALE_REFUTES), kinds=kinds())
        assert peak(done, "p01") == 3, seed


@pytest.mark.slow
def test_r1b_stale_refutes_in_a_larger_cluster() -> None:
    """R1b with the deployed rules: what it costs depends on who pings the victim while copies live; most seeds pay more.

    The published range is 2 to 7 over 8 seeds, for other ids, and with them another order of probes.
    """
    peaks = [peak(run(r1(16, seed, STALE_REFUTES), kinds=kinds(), keep=KEPT), "p01") for seed in range(1, 9)]
    assert sum(value > 1 for value in peaks) > len(peaks) // 2
    assert max(peaks) >= 7


@cache
def r2_figures(profile: str) -> list[Figures]:
    """Run R2 over all seeds."""
    return [measured(r2(profile, seed)) for seed in SEEDS]


@pytest.mark.slow
def test_r2_the_original_flap_file_with_acks_that_arrive() -> None:
    """R2 over 20 seeds: probes fail by loss and dials, so that refutes are needed; the deployed source makes too many."""
    deployed, current = r2_figures("deployed"), r2_figures("current")
    peaks = [[max(one.orchestrator, one.others) for one in runs] for runs in (deployed, current)]
    assert sum(sorted(peaks[0])[9:11]) >= 2 * sum(sorted(peaks[1])[9:11])
    assert all(bad > good for bad, good in zip(*peaks, strict=True))
    assert sum(bad.transitions > good.transitions for bad, good in zip(deployed, current, strict=True)) >= 18
    assert all(10 * one.acked >= 9 * one.probes for one in deployed + current)


@cache
def r4s_figures(profile: str) -> list[Figures]:
    """Run R4s over all seeds."""
    return [measured(r4(profile, seed)) for seed in SEEDS]


def check_r4(deployed: list[Figures], current: list[Figures], scale: int) -> None:
    """Check the acceptance figures of the design; for R4 they are scaled by its length."""
    assert middle(deployed, "orchestrator") >= 20 * scale
    assert middle(current, "orchestrator") <= 9 * scale
    assert middle(deployed, "orchestrator") >= 3 * middle(current, "orchestrator")
    assert max(one.orchestrator for one in current) <= 20 * scale
    more = sum(bad.transitions > good.transitions for bad, good in zip(deployed, current, strict=True))
    assert 10 * more >= 9 * len(deployed)
    assert all(100 * one.acked >= 95 * one.probes for one in deployed + current), "probes succeed all the while"


@pytest.mark.slow
@pytest.mark.nightly
def test_r4s_the_refute_storm_in_sixty_seconds() -> None:
    """R4s over 20 seeds: median incarnation of the orchestrator at least 20 deployed, at most 9 current, at least 3 to 1."""
    check_r4(r4s_figures("deployed"), r4s_figures("current"), 1)


@pytest.mark.slow
def test_r4s_flaps_while_probes_succeed() -> None:
    """R4s over 20 seeds: `no_flap_while_probes_ok` fails deployed on each, passes current for every peer, and is never open."""
    outcomes = {profile: [one.flaps for one in r4s_figures(profile)] for profile in ("deployed", "current")}
    assert all("Fail" in flaps for flaps in outcomes["deployed"])
    assert all(set(flaps) == {"Pass"} for flaps in outcomes["current"])
    assert not any("Inconclusive" in flaps for flaps in outcomes["deployed"])


@pytest.mark.slow
@pytest.mark.nightly
def test_r4_the_refute_storm_in_seven_minutes() -> None:
    """R4 over 5 seeds, because each run takes seconds: the figures of R4s times seven."""
    runs = {
        profile: [measured(r4(profile, seed, 420 * SECOND)) for seed in SEEDS[:5]]
        for profile in ("deployed", "current")
    }
    check_r4(runs["deployed"], runs["current"], 7)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "profile"), [("gossip_flap", "deployed"), ("gossip_flap_fixed", "current")])
def test_the_shipped_reproduction_is_r4s(name: str, profile: str) -> None:
    """The library's files are this shape: run with its seed they give the same opinions at the same times."""
    registry = Kinds()
    shipped = run_scenario(load(ROOT / "scenarios" / "reproduction" / f"{name}.toml", registry, seed=3).scenario)
    assert shipped.transitions() == run(r4(profile, 3)).transitions()
