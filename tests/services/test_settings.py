"""The arguments of a service can be strategies, and a preset has thresholds."""

from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import strategies as st

import simharness as sim
from simharness.search import session_options
from simharness.search.options import Options
from simharness.services.drawn_settings import DrawnSettings
from simharness.services.known_failure_update import update_for_test
from simharness.services.peer_configs import configs_for_sim_test
from simharness.services.scenarios import runtime_of, scenarios_of, settings_of
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from tests.services.apps import setting_cases as cases
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of

REPO = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _session_without_files():
    with session_options.using(Options()):
        yield


def drawn_scenarios(test):
    settings = settings_of(test.service_test, runtime_of(test.service_test))
    return [settings.apply(scenario_of(test), settings.draw(str(seed), subject="")) for seed in range(12)]


def drawn_services(service, *, subject, variables=()):
    """Return the first replica's service for several seeds, without looking for its server."""
    systems = []
    settings = DrawnSettings(sim.system(db=service), lambda system: systems.append(system) or (), lambda _: variables)
    for seed in range(12):
        settings._build(settings.draw(str(seed), subject))
    return [next(iter(system.by_peer.values())) for system in systems]


def test_a_service_has_the_defaults():
    service = cases.DRAWN.services["db"]
    assert (service.command[-2:], service.env) == (("--size", "8"), {"LIMIT": "0"})


def test_replicas_share_plain_values_which_the_file_names():
    scenarios = drawn_scenarios(cases.drawn)
    for scenario in scenarios:
        first, second, _ = [peer.kind_config for peer in scenario.peers]
        texts = [f"--size {first['args'][-1]}", *[f"{name}={value}" for name, value in first["env"].items()]]
        assert first == second
        assert set(scenario.test.services["db"].drawn) == set(texts) - {"--size 8", "LIMIT=0"}
        assert loads(emit(scenario), KINDS).test == scenario.test
    assert len({scenario.test.services["db"].drawn for scenario in scenarios}) > 6


def test_a_command_function_may_return_a_strategy():
    arguments = {tuple(scenario.peers[1].kind_config["args"]) for scenario in drawn_scenarios(cases.by_function)}
    assert arguments == {("db-2",), ("db-2", "--fast")}


def test_replicas_share_a_setting_wherever_their_commands_have_it():
    def command(name, replicas):
        joining = [] if name == replicas[0] else ["--join", st.sampled_from(["slowly", "fast"])]
        return ["db", *joining, "--a", st.sampled_from([1, 2]), "--b", st.sampled_from([3, 4])]

    systems = []
    system = sim.system(db=sim.service(command, replicas=3))
    settings = DrawnSettings(system, lambda system: systems.append(system) or (), lambda _: ())
    descriptions = [settings._build(settings.draw(str(seed), ""))[1]["db"] for seed in range(30)]
    for drawn, texts in zip(systems, descriptions, strict=True):
        first, second, third = [service.command for service in drawn.by_peer.values()]
        assert (first[1:], second) == (second[3:], third)
        words = {f"{flag} {value}" for flag, value in zip(second[1::2], second[2::2], strict=True)}
        assert set(texts) == words & {"--join fast", "--a 2", "--b 4"}
    assert {len(texts) for texts in descriptions} == {0, 1, 2, 3}


def test_the_test_gets_a_variable_that_only_a_strategy_has(monkeypatch):
    monkeypatch.setenv("DRAWN_TOKEN", "Zq8xK2mPv7Lw4Rt9")
    monkeypatch.setattr("simharness.support.project_source.imported_source", lambda: 'os.environ["DRAWN_TOKEN"]')
    system = sim.system(db=sim.service("true", env={"AUTH": st.sampled_from([None, "Zq8xK2mPv7Lw4Rt9"])}))
    configs = configs_for_sim_test(system, test_dir=REPO, import_root=REPO, test_module=__name__)
    assert "DRAWN_TOKEN" in configs["test"]["env"]


def test_a_change_after_the_call_stays():
    service = replace(sim.redis(st.sampled_from([None, "appendonly yes"])), ready_seconds=7)
    services = drawn_services(service, subject="")
    assert {(each.command[-1], each.ready_seconds) for each in services} == {("no", 7), ("yes", 7)}


def test_a_preset_draws_only_as_a_subject():
    assert {tuple(each.env) for each in drawn_services(sim.etcd(replicas=3), subject="")} == {()}
    assert any("ETCD_SNAPSHOT_COUNT" in each.env for each in drawn_services(sim.etcd(replicas=3), subject="db"))


@pytest.mark.parametrize(
    ("service", "variables"),
    [
        (sim.etcd("--snapshot-count=7"), ()),
        (sim.etcd("-snapshot-count", "7"), ()),
        (sim.etcd(st.just("--snapshot-count=7")), ()),
        (sim.etcd(env={"ETCD_SNAPSHOT_COUNT": 7}), ()),
        (sim.etcd(), ["ETCD_SNAPSHOT_COUNT"]),
        (sim.etcd("--config-file=etcd.yml"), ()),
    ],
)
def test_a_preset_never_overrides_the_user(service, variables):
    services = drawn_services(service, subject="db", variables=variables)
    assert {each.env.get("ETCD_SNAPSHOT_COUNT", "7") for each in services} == {"7"}


@pytest.mark.parametrize(
    ("create", "message"),
    [
        (lambda: sim.etcd(replicas=st.just(3)), r"sim.etcd\(replicas\): must be a plain value"),
        (lambda: sim.system(env={"A": st.just(1)}), "only a service's `env` can be drawn"),
        (lambda: sim.system(test={"env": {"A": st.just(1)}}), "only services can be drawn"),
        (lambda: sim.service(["a", f"--size={st.sampled_from([1, 2])}"]), "has a strategy as text"),
        (lambda: sim.service(["a", st.nothing()]), "gave no value"),
        (lambda: drawn_services(sim.etcd(server=st.sampled_from("abc")), subject=""), "must be drawn from two values"),
    ],
)
def test_a_mistake_is_refused(create, message):
    with pytest.raises(sim.errors.InputError, match=message):
        create()


@pytest.mark.slow
@pytest.mark.nightly
def test_a_failure_names_the_setting_that_it_needs_and_keeps_it_as_a_known_failure():
    _, failure = search_of(cases.fails_above_ten, examples=20)
    assert failure.notes[0].startswith("drawn settings: LIMIT=11. ")
    test = cases.fails_above_ten.service_test
    settings = settings_of(test, runtime_of(test))
    provenance = failure.discovery.provenance
    updated = update_for_test(scenarios_of(test, {}), {}, failure.scenario, provenance, settings=settings)
    assert updated.peers[0].kind_config["env"] == {"LIMIT": "11"}
