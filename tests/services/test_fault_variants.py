"""Each variant exposes its bug with one fault, and the fixed code survives it."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.report.process_story import with_exits
from simharness.processes.report.program_report import program_report
from simharness.processes.shared.interactions import INTERACTION, interaction_of
from simharness.report.failure_text import PropertyFailedError
from simharness.report.story.fault_spans import faults_of
from simharness.search import session_options
from simharness.search.options import Options
from simharness.search.shrink.passes import faults_with_ends
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.long_faults import timeout_ns
from simharness.services.faults.variant_faults import LISTED_KINDS, faults_for, variants_at
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario_files.emit import emit
from tests.processes.executable.support import needs
from tests.services.apps import checkpoints, planned
from tests.services.apps import ledger_cases as cases
from tests.services.test_runs import scenario_of

pytestmark = pytest.mark.slow


def errors_of(run) -> str:
    return "\n".join(event.event["error"] for event in run.trace.of_kind("ProgramFailed"))


def report_of(run) -> str:
    events = [*run.trace.of_kind("ProgramFailed"), *run.trace.of_kind("ProgramWaiting")]
    return "\n".join(program_report((event.host, event.event) for event in events))


def forbidden_in(run) -> list:
    return list(forbidden_faults(run.scenario, run.records, run.termination.at_ns))


def baseline_of(test):
    run = sim.simulate(base := scenario_of(test))
    assert not errors_of(run)
    visits = [interaction_of(event.event) for event in run.trace.of_kind(INTERACTION)]
    return base, run.trace.of_kind("FaultsBegan")[0].event, visits


def with_variant(test, variant: FaultVariant, site_type: str, word: str, nth: int = 1) -> sim.Scenario:
    base, block, visits = baseline_of(test)
    visit = next(visit for visit in visits if visit.site.type == site_type and word in visit.site.summary)
    assert variant in variants_at(visit, block, base)
    faults = faults_for(variant, visit, nth, block, base)
    return replace(base, triggered=faults, duration_ns=timeout_ns(base, faults))


@pytest.mark.parametrize(
    ("name", "fault", "error"),
    [
        ("late", (FaultVariant.TAKES_EFFECT_LATE, "request", "done"), "['done', 'done']"),
        ("lease", (FaultVariant.LEASE_EXPIRES, "reply", "READ"), "['done', 'done']"),
        ("flush", (FaultVariant.CALLER_STOPPED, "reply", "done"), "['done', 'done']"),
        ("push", (FaultVariant.REPLY_HELD, "reply", "WATCH", 2), "the last call returned []"),
        ("outage", (FaultVariant.LONG_OUTAGE, "request", "READ"), "the last call returned []"),
        pytest.param(
            "child", (FaultVariant.CHILD_KILLED, "request", "READ"), "the last call returned []", marks=needs()
        ),
    ],
)
def test_one_saved_fault_tells_a_bug_from_its_fix(name: str, fault: tuple, error: str, tmp_path) -> None:
    assert error in errors_of(sim.simulate(with_variant(getattr(cases, name), *fault)))
    scenario = with_variant(getattr(cases, f"{name}_fixed"), *fault)
    tmp_path.joinpath("test.toml").write_text(emit(scenario), "utf-8")
    run = sim.simulate(tmp_path / "test.toml")
    assert (errors_of(run), forbidden_in(run)) == ("", [])
    assert run.scenario.triggered == scenario.triggered
    assert len(faults_with_ends(scenario)) == 1
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}


def test_a_caller_with_power_loss_gets_more_than_a_crash() -> None:
    assert not errors_of(sim.simulate(with_variant(planned.keeps_its_job, FaultVariant.DIES_AFTER, "reply", "COUNT")))
    scenario = with_variant(planned.keeps_its_job, FaultVariant.CALLER_LOSES_POWER, "reply", "COUNT")
    assert "an acknowledged job is lost" in errors_of(sim.simulate(scenario))


@pytest.mark.parametrize("kinds", [["restart"], ["restart", "process_exit"]])
@pytest.mark.parametrize("test", [planned.keeps_its_job, checkpoints.renames_without_sync], ids=["caller", "other"])
def test_each_listed_power_cut_has_both_outcomes(test, kinds: list[str]) -> None:
    base, block, visits = baseline_of(test)
    block = {**block, "faults": kinds}
    for visit in visits:
        faults = [faults_for(variant, visit, 1, block, base)[0].mutation for variant in variants_at(visit, block, base)]
        assert {fault.keeps for fault in faults if isinstance(fault, Restart)} in (set(), {"nothing", "names"})


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 10)]])
def test_a_rename_without_a_sync_fails_for_every_seed(seed: int) -> None:
    with session_options.using(Options(seed=seed)), pytest.raises(PropertyFailedError, match="JSONDecodeError"):
        checkpoints.renames_without_sync()


@pytest.mark.nightly
def test_a_rename_after_a_sync_survives_the_whole_list() -> None:
    with session_options.using(Options(seed=0, all_faults=True)) as session:
        checkpoints.renames_after_sync()
        assert session.stats("renames_after_sync").fault_list.is_done


def test_a_known_failure_loses_no_data_once_power_loss_is_off() -> None:
    saved = with_variant(checkpoints.renames_without_sync, FaultVariant.CALLER_KEEPS_NAMES, "changed", "rename")
    assert checkpoints.renames_without_sync.searchable().update_saved(saved, None).triggered == saved.triggered
    assert checkpoints.keeps_its_power.searchable().update_saved(saved, None).triggered[0].mutation.keeps is None


def test_a_sender_dies_between_two_datagrams() -> None:
    scenario = with_variant(planned.gets_both_datagrams, FaultVariant.DIES_AFTER, "request", "DEBIT")
    assert "debited twice" in errors_of(sim.simulate(scenario))


def test_a_block_waits_for_the_grace_period_of_a_signal_that_is_yet_to_come() -> None:
    run = sim.simulate(with_variant(planned.ends_its_block_at_once, FaultVariant.OTHER_STOPPED, "request", "READ"))
    assert (errors_of(run), run.termination.at_ns > 10 * sim.NS_PER_S) == ("", True)


def test_limits_allow_for_the_backoff_of_tcp() -> None:
    run = sim.simulate(with_variant(cases.cut_off, FaultVariant.LONG_OUTAGE, "request", "READ"))
    assert not errors_of(run)
    assert run.termination.at_ns > 100 * sim.NS_PER_S


@pytest.mark.parametrize(
    ("name", "label", "seconds", "fails"),
    [
        ("deaf_without_grace", "process signal, no exit", 61, True),
        ("slow_shutdown", "process signal", 50, False),
        ("long_grace", "process signal", 50, False),
        ("deaf_for_long", "process signal, then SIGKILL", 80, False),
        ("deaf", "process signal, then SIGKILL", 10, False),
    ],
)
def test_a_shutdown_may_be_slow_but_must_end(name: str, label: str, seconds: int, fails: bool, tmp_path) -> None:
    scenario = with_variant(getattr(cases, name), FaultVariant.CALLER_STOPPED, "reply", "done")
    tmp_path.joinpath("test.toml").write_text(emit(scenario), "utf-8")
    run = sim.simulate(tmp_path / "test.toml")
    assert "pass `stop_grace_seconds=10`" in report_of(run) if fails else not errors_of(run)
    (span,) = with_exits(faults_of(run.trace, run.termination.at_ns), run.trace, run.termination.at_ns)
    assert (span.label, round((span.end_ns - span.start_ns) / sim.NS_PER_S)) == (label, seconds)


@pytest.mark.parametrize(
    "script",
    [
        *("A=1 B='x; y' @serve", "cd app && migrate; @serve --port ${PORT:-80} 2>&1", ". env.sh; @$SERVER 'a && b'"),
        *(
            "serve | tee",
            "serve & wait",
            "A=1 exec serve",
            "trap x TERM; serve",
            "while x; do y; done",
            "x; . y",
            "A=1",
        ),
    ],
)
def test_the_last_simple_command_replaces_the_shell(script: str) -> None:
    assert sim.service(script.replace("@", "")).command == ("sh", "-c", script.replace("@", "exec "))


@needs()
def test_a_shell_does_not_hide_a_hung_shutdown() -> None:
    run = sim.simulate(with_variant(cases.deaf_in_shell, FaultVariant.CALLER_STOPPED, "reply", "done"))
    assert "has not returned after 40 s" in errors_of(run)
    assert "time.sleep(3_600)" in report_of(run).partition("after its stop signal, and waits in:")[2]


@pytest.mark.parametrize("site_type", ["request", "reply"])
def test_a_known_failure_gets_the_current_grace_period(site_type: str) -> None:
    saved = with_variant(cases.deaf_without_grace, FaultVariant.CALLER_STOPPED, site_type, "done")
    updated = cases.deaf.searchable().update_saved(saved, None)
    assert updated.triggered[0].mutation.grace_ns == 10 * sim.NS_PER_S
    assert cases.deaf_without_grace.searchable().update_saved(updated, None).triggered == saved.triggered


def test_sigkill_follows_a_single_sigterm_if_the_block_allows_crashes() -> None:
    scenario = with_variant(cases.deaf, FaultVariant.CALLER_STOPPED, "reply", "done")
    first = scenario.triggered[0]
    second = replace(first, after=replace(first.after, delay_ns=sim.NS_PER_S))
    run = sim.simulate(replace(scenario, triggered=(*scenario.triggered, second)))
    (printed,) = run.trace.of_kind("ProgramPrinted")
    (ended,) = [event for event in run.trace.of_kind("ProgramEnded") if event.host == "worker"]
    assert (errors_of(run), ended.event["signal"], ended.at_ns - printed.at_ns) == ("", 9, 10 * sim.NS_PER_S)

    gentle = with_variant(cases.deaf_without_crashes, FaultVariant.CALLER_STOPPED, "reply", "done")
    assert "has got its stop signal, and has not ended" in errors_of(sim.simulate(gentle))
    assert forbidden_in(sim.simulate(replace(gentle, triggered=scenario.triggered))) == [first]


@needs()
def test_no_other_fault_excuses_a_killed_child() -> None:
    run = sim.simulate(with_variant(cases.own_kill, FaultVariant.REPLY_LOST, "reply", "READ"))
    assert run.trace.of_kind("ProgramFailed")[0].event["not_excused"] == "connection_reset causes no lost child process"


def test_a_block_decides_the_kinds_and_the_longest_fault() -> None:
    base, block, visits = baseline_of(cases.only_short)
    listed = {variant for visit in visits for variant in variants_at(visit, block, base)}
    assert set(FaultVariant) - listed == {
        FaultVariant.LEASE_EXPIRES,
        FaultVariant.LONG_OUTAGE,
        FaultVariant.CHILD_KILLED,
        FaultVariant.CALLER_LOSES_POWER,
        FaultVariant.CALLER_KEEPS_NAMES,
        FaultVariant.OTHER_KEEPS_NAMES,
        FaultVariant.STALLS,
        FaultVariant.ISOLATED,
    }
    for kind in LISTED_KINDS:
        alone = {**block, "faults": [kind]}
        faults = [faults_for(variant, at, 1, alone, base) for at in visits for variant in variants_at(at, alone, base)]
        assert {kind_of(fault.mutation) for fault, *_ in faults} == {kind}
    long = with_variant(cases.outage, FaultVariant.LONG_OUTAGE, "request", "READ").triggered
    assert forbidden_in(sim.simulate(replace(base, triggered=long))) == [long[0]]
    assert "must be a number from 0.001" in errors_of(sim.simulate(scenario_of(cases.too_short)))
