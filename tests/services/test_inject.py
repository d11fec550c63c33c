"""`world.inject`: what it does, what it refuses, and how its faults count."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.outages import Outages
from simharness.processes.shared.program_events import Symptom
from simharness.processes.shared.service_events import FAULTS_BEGAN
from simharness.report.story.causes import name_faults
from simharness.report.story.fault_spans import faults_of
from simharness.search.coverage.goals import EFFECT
from simharness.search.judge_run import judge_first_run, run_example
from simharness.simulator.plugins.registry import KINDS
from tests.services.apps import injected
from tests.services.apps.injected import S, link
from tests.services.test_runs import scenario_of
from tests.stateful.running import project, run_pytest


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in vars(injected) if name.startswith("passes_")])
def test_a_fault_by_hand_does_what_it_promises(name: str) -> None:
    run = sim.simulate(scenario_of(getattr(injected, name)))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []


@pytest.mark.slow
def test_a_mistake_raises_one_error_and_applies_nothing() -> None:
    run = sim.simulate(scenario_of(injected.refuses_mistakes))
    assert [event.event for event in run.trace.of_kind("ProgramFailed") + run.trace.of_kind("Mutation")] == []


@pytest.mark.slow
def test_faults_by_hand_count_but_do_not_stand_in_for_those_of_a_block() -> None:
    """The faults of the search hit a replica that is idle in the block. Later, the test repeats them with an effect."""
    planned = (
        (0, sim.fault.LatencySpike(links=link("api-2", "test"), factor_x100=200, duration_ns=S)),
        (0, sim.fault.Partition(peers_a=("api-2",), peers_b=("test",))),
        (S, sim.fault.Heal()),
    )
    triggered = [
        sim.fault.Triggered(after=sim.fault.After(event=FAULTS_BEGAN, delay_ns=delay_ns), mutation=fault)
        for delay_ns, fault in planned
    ]
    never = sim.fault.Triggered(after=sim.fault.After(event="Never"), mutation=sim.fault.ProcessExit(peer="api-1"))
    scenario = replace(scenario_of(injected.repeats_the_faults_of_its_block), triggered=(*triggered, never))
    result = judge_first_run(run_example(scenario, KINDS)._replace(goals={EFFECT: False}), KINDS)
    assert [result.counters[kind] for kind in ("latency_spike", "partition", "process_exit")] == [1, 1, 1]
    assert not result.goals[EFFECT]


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", pytest.param("1", marks=pytest.mark.nightly)])
def test_a_pass_counts_faults_by_hand(tmp_path: Path, workers: str) -> None:
    project(tmp_path, test_hand="from tests.services.apps.injected import stalls_and_restarts as test_hand")
    done = run_pytest(tmp_path, "-q", "-n", workers, "--sim-jobs=1", "--sim-examples=2", "--sim-json=results.json")
    assert (
        "2 examples, 2 with a fault. The search added no faults: the test has no `with world.faults():`, or never reached it.\n"
        "  Not tried: message_loss, which had no effect.\n"
    ) in done.stdout
    (search,) = json.loads(tmp_path.joinpath("results.json").read_bytes())["searches"]
    assert [search["hits"]["kinds"][kind]["by_target"] for kind in ("peer_kill", "stall")] == [
        {"once": 2},
        {"api-1": 2},
    ]
    assert search["hits"]["kinds"]["restart"] == {"total": 2, "by_target": {"api-2": 2}, "on_leader": 0}
    assert "<h2>Hits</h2>" in tmp_path.joinpath(search["page"]).read_text()


@pytest.mark.slow
def test_named_faults_can_be_required_to_have_an_effect(tmp_path: Path) -> None:
    project(tmp_path, test_hand="from tests.services.apps.injected import names_faults_without_effect as test_hand")
    options = "-q", "--sim-jobs=1", "--sim-examples=4", "--hypothesis-seed=1"
    assert run_pytest(tmp_path, *options).returncode == 0
    done = run_pytest(tmp_path, *options, "--sim-fail-unreached")
    assert done.returncode == 1
    assert "no disk_full or message_loss had an effect" in done.stdout


@pytest.mark.slow
def test_the_short_search_of_an_example_need_not_try_each_kind(tmp_path: Path) -> None:
    project(tmp_path, test_hand="from tests.services.apps.injected import has_an_example as test_hand")
    options = "--sim-jobs=1", "--sim-examples=4", "--hypothesis-seed=1", "--sim-fail-unreached", "--sim-json=all.json"
    run_pytest(tmp_path, *options)
    searches = json.loads(tmp_path.joinpath("all.json").read_text())["searches"]
    assert [search["verdict"] for search in searches] == ["Pass", "Inconclusive"]


def test_a_fault_of_the_whole_network_excuses_an_outage() -> None:
    loss = sim.fault.MessageLoss(message_kind="tcp", duration_ns=S)
    failure = {"kind": "ProgramFailed", "symptom": Symptom.OUTAGE_ERROR}
    assert "not_excused" not in Outages(scenario_of(injected.refuses_mistakes)).judge("once", failure, [loss], S)


@pytest.mark.slow
def test_reports_say_how_large_a_fault_is_and_when_in_its_block_it_begins() -> None:
    delay = sim.fault.RelayBuffer(links=link("api-1", "api-2"), floor_ns=S // 4, duration_ns=S)
    after = sim.fault.After(event=FAULTS_BEGAN, delay_ns=13 * S // 4)
    assert name_faults([sim.fault.Triggered(after=after, mutation=delay)]) == [
        "delay of 0.250 s: api-1 to api-2, 3.250 s into `world.faults` block 1"
    ]
    run = sim.simulate(scenario_of(injected.moves_a_clock))
    assert [span.label for span in faults_of(run.trace, run.termination.at_ns)] == ["clock offset of -0.500 s"]
