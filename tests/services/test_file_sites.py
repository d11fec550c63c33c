"""Changes of files are sites, and a process can die at each."""

import dataclasses

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.disk.disk_calls import FileChange
from simharness.processes.host.file_sites import FileSites, without_values
from simharness.processes.program.host import ProgramHost
from simharness.processes.program.template_process import TemplateKey, warm_template
from simharness.processes.shared.interactions import INTERACTION, Site, interaction_of
from simharness.report.html.run_page import history_of
from simharness.report.story.failure_history import fault_lines
from simharness.report.story.run_report import record_run
from simharness.search.coverage.vacuity import goals_of_run
from simharness.search.result import SearchResult
from simharness.services.faults.planned_example import PlannedExample
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.peers import ProcessExit, Restart
from simharness.simulator.scenario.triggers import RECORDER, After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import UnavailableError
from tests.processes.executable.support import what_is_missing
from tests.services.apps import file_store
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of
from tests.stateful.running import record

EXIT = ProcessExit(at_ns=0, peer=RECORDER)


@pytest.fixture(params=["program", pytest.param("executable", marks=pytest.mark.slow)])
def runtime(request: pytest.FixtureRequest) -> str:
    if request.param == "executable" and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    if request.param == "program" and not warm_template(TemplateKey((), (), (), (), ())).monitor.is_active:
        pytest.skip("needs the notifications of seccomp")
    return request.param


def at(summary: str, type_="change", *, nth=1, fault=EXIT) -> Triggered:
    site = Site(service="api", type=type_, other="api", summary=summary)
    return Triggered(after=After(event=INTERACTION, site=site, nth=nth), mutation=fault)


def save(runtime: str, how: str, *faults: Triggered) -> sim.Run:
    scenario = scenario_of(getattr(file_store, runtime))
    peers = [
        replace(peer, kind_config={**peer.kind_config, "env": {**peer.kind_config.get("env", {}), "HOW": how}})
        for peer in scenario.peers
    ]
    scenario = replace(scenario, peers=tuple(peers), triggered=faults)
    assert read_resolved(emit(scenario)).triggered == faults
    run = sim.simulate(scenario)
    assert [event.event["error"] for event in run.trace.of_kind("ProgramFailed")] == []
    return run


def sites_in(run: sim.Run) -> list[str]:
    visits = [interaction_of(event.event) for event in run.trace.of_kind(INTERACTION)]
    return [str(visit.site) for visit in visits if visit and visit.site.is_file]


def result_of(run: sim.Run) -> str:
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
    return [event.event["text"] for event in run.trace.of_kind("ProgramPrinted") if event.host == "test"][-1]


@pytest.mark.slow
def test_both_runtimes_list_the_same_sites_and_only_inside_the_block(runtime: str) -> None:
    sites = [site for site in sites_in(save(runtime, "by_rename")) if "db" not in site]
    assert sites == ["api: create *", "api: write *", "api: rename state.json"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "fault", "result"),
    [
        ("in_place", at("write state.json"), ",old,lost"),
        ("by_rename", at("rename state.json", fault=replace(EXIT, peer="api")), "old,old,lost"),
        ("in_two_commits", at("write db-wal", nth=4), "old,half,lost"),
        ("in_two_commits", at("unlink db-wal", "changed"), "old,new,lost"),
        ("in_place", at("write state.json", fault=Restart(at_ns=0, peers=("api",), down_ns=1_000)), ",old,lost"),
    ],
)
def test_a_process_dies_inside_its_turn_and_keeps_what_it_has_written(runtime: str, how, fault, result) -> None:
    assert result_of(save(runtime, how, fault)) == result


@pytest.mark.slow
def test_a_kill_with_a_delay_comes_after_the_turn(runtime: str) -> None:
    fault = at("write state.json")
    later = replace(fault, after=replace(fault.after, delay_ns=1))
    assert result_of(save(runtime, "in_place", later)).startswith("new,")


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program"], indirect=True)
def test_a_bulk_write_and_a_file_without_a_name_do_not_flood_the_run(runtime: str) -> None:
    writes = [site for site in sites_in(save(runtime, "in_bulk")) if "write" in site and "db" not in site]
    assert writes.count("api: write state.json") == 34  # the first 32, the 64th and the 128th
    assert len(writes) <= 35  # `tempfile` tries its directory once


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program"], indirect=True)
def test_a_thread_in_real_time_visits_no_site(runtime: str) -> None:
    sites = sites_in(save(runtime, "in_a_thread_of_c"))
    assert [site for site in sites if "state" in site] == ["api: create state.json"]


def test_a_run_says_so_if_it_cannot_see_the_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    launch = ProgramHost._launch

    def launch_unseen(host, *arguments):
        monkeypatch.setattr(host._template.monitor, "is_active", False)
        return launch(host, *arguments)

    monkeypatch.setattr(ProgramHost, "_launch", launch_unseen)
    run = save("program", "in_place")
    assert [event.host for event in run.trace.of_kind("ProgramFilesUnseen")] == ["api"]
    result = SearchResult()
    result.is_finished = True
    result.goals = goals_of_run(run, {}, {}, KINDS)
    assert "could not try a crash between" in "".join(record(result).warnings)


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("state.json.tmp", "state.json.tmp"),
        ("db.sqlite3-wal", "db.sqlite*-wal"),
        ("data/pg_wal/00000001000000000000000A", "data/pg_wal/*"),
        ("data/base/5/16384_fsm", "data/base/*/*_fsm"),
        ("appendonlydir/appendonly.aof.12.incr.aof", "appendonlydir/appendonly.aof.*.incr.aof"),
        ("/var/log/api-2026-01-01.log", "/var/log/api-*.log"),
        ("store.db.1e5d0c2a-abcd-4fee-beef-0123456789ab.tmp", "store.db.*.tmp"),
        ("objects/deadbeef/tmpq_ertyui/x7", "objects/*/*/*"),
    ],
)
def test_a_name_loses_its_values(path: str, name: str) -> None:
    assert without_values(path) == name


def test_a_store_that_names_files_after_its_keys_has_few_sites() -> None:
    sites = FileSites("api", "api", lambda *_: False)
    for length in range(1, 100):
        sites.before_change(FileChange("create", "k" * length, is_scheduled=True, is_temporary=False))
    assert len({visit.site for visit in sites.take_turn()}) == 65


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program"], indirect=True)
def test_a_search_finds_a_file_that_is_rewritten_in_place_and_names_the_change(runtime: str) -> None:
    _, failure = search_of(file_store.saves_in_place)
    view, _ = record_run(failure.scenario, KINDS, "")
    assert "process exit just before `write state.json`" in "".join(fault_lines(history_of(view, KINDS)))


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program"], indirect=True)
def test_an_atomic_rename_survives_a_death_at_each_change(runtime: str) -> None:
    stats, failure = search_of(file_store.saves_by_rename)
    assert failure is None
    tried = {entry.site.summary for entry in stats.fault_list.entries if entry.examples}
    assert tried >= {"create *", "write *", "rename state.json"}


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program"], indirect=True)
def test_the_files_of_a_preset_are_listed_only_on_request(runtime: str) -> None:
    assert (sim.postgres().file_faults, sim.postgres(file_faults=True).file_faults) == (False, True)
    test = file_store.saves_by_rename.searchable()
    names = tuple(test.system.services)
    findings = dataclasses.replace(test.draw(PlannedExample("0", "0")), without_files=names)(KINDS).findings
    assert ({point.visit.site.is_file for point in findings.points}, findings.unlisted_files) == ({False}, [*names])
