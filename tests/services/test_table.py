"""The table `[test]` of a scenario file."""

import tomllib

import pytest
import tomli_w
from msgspec.structs import replace

import simharness as sim
from simharness.services.shared.service_table import ServiceDecl
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import ScenarioError
from tests.services.apps import cases
from tests.services.test_runs import scenario_of

FUNCTION = {"function": "module:name"}


def test_a_bundle_keeps_the_table() -> None:
    scenario = scenario_of(cases.passes_with_a_dataclass)
    assert read_resolved(emit(scenario)).test == scenario.test is not None


@pytest.mark.parametrize(
    ("table", "field", "rule"),
    [
        (None, "peers[1].kind_config.entry", "must name a function"),
        ({"services": {"api": {}}}, "test.function", "missing"),
        (FUNCTION | {"services": {"api": {}}, "pytest": {"file": "a.py"}}, "test.function", "remove one"),
        ({"function": "name", "services": {"api": {}}}, "test.function", "`module:function`"),
        (FUNCTION, "test.services", "would never start"),
        (FUNCTION | {"services": {"api": {}, "db": {}}}, "test.services.db", "needs a program or an executable"),
        (FUNCTION | {"services": {"api": {"replicas": 10**12}}}, "test.services", "more replicas"),
        (FUNCTION | {"services": {"api": {"restart": "never"}}}, "test.services.api.restart", "unknown value"),
        (FUNCTION | {"services": {"api": 1}}, "test.services.api", "must be a table"),
    ],
)
def test_a_wrong_table_gets_one_error(table: dict | None, field: str, rule: str, tmp_path) -> None:
    document = tomllib.loads(emit(scenario_of(cases.sends_one_request)))
    del document["test"]
    tmp_path.joinpath("test.toml").write_text(tomli_w.dumps(document | ({"test": table} if table else {})), "utf-8")
    with pytest.raises(ScenarioError) as raised:
        sim.load(tmp_path / "test.toml")
    (problem,) = raised.value.problems
    assert problem.field == field
    assert rule in problem.rule


@pytest.mark.slow
def test_a_file_with_other_peers_than_the_code_is_no_pass() -> None:
    scenario = scenario_of(cases.sends_one_request)
    test = replace(scenario.test, services={"old": ServiceDecl()})
    peers = (replace(scenario.peers[0], id="old"), scenario.peers[1])
    verdict = sim.simulate(replace(scenario, test=test, peers=peers)).verdicts[-1]
    assert verdict.outcome == "Inconclusive"
    assert "other peers than the file: api" in verdict.note


@pytest.mark.slow
def test_a_file_with_other_parameters_than_the_code_is_no_failure() -> None:
    scenario = scenario_of(cases.sends_one_request)
    verdicts = sim.simulate(replace(scenario, test=replace(scenario.test, arguments={"old": "1"}))).verdicts
    assert [verdict.outcome for verdict in verdicts] == ["Pass", "Inconclusive"]
    assert "other parameters than the file" in verdicts[-1].note
