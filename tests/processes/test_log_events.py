"""`log_events` turns log lines into events."""

import pytest

import simharness as sim
from simharness.processes.host.log_events import with_log_events
from simharness.simulator.scenario_files.emit import emit
from tests.processes.executable.support import what_is_missing


def load(folder, rule):
    file = folder / "logs.toml"
    file.write_text(
        'name = "logs"\nseed = 1\nduration_ns = 1_000_000_000\npeers = [{ id = "a", kind = "executable" }]\n'
        f'[executable]\ncommand = ["echo", "won term 7"]\nlog_events = [{{ {rule} }}]\n'
    )
    return sim.load(file)


@pytest.mark.skipif(bool(what_is_missing((), ())), reason="executables do not run here")
def test_the_rules_survive_in_a_saved_file(tmp_path):
    saved = tmp_path / "saved.toml"
    saved.write_text(emit(load(tmp_path, r"pattern = 'term (?P<term>\d+)', kind = 'Elected', role = 'leader'")))
    (elected,) = sim.simulate(sim.load(saved)).trace.of_kind("Elected")
    assert elected.event == {"kind": "Elected", "term": 7, "role": "leader"}


@pytest.mark.parametrize(("text", "value"), [("-3", -3), ("1", "1"), ("007", "007"), ("9" * 20, "9" * 20)])
def test_the_first_matching_rule_adds_an_event(text, value):
    line = {"kind": "ProgramLogged", "text": text}
    rules = [{"pattern": "(?P<value>.+)(?P<absent>x)?", "kind": "First"}, {"pattern": "", "kind": "Second"}]
    assert list(with_log_events([line], rules, peer_ids=["1"])) == [line, {"kind": "First", "value": value}]


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("kind = 'X'", "must be a regular"),
        ("kind = 'X', pattern = '('", "is not a valid"),
        ("kind = 'X', pattern = '(?P<kind>.)'", "both a group and a key"),
        ("pattern = 'x'", "must name"),
        ("kind = 'Mutation', pattern = 'x'", "reserved"),
    ],
)
def test_a_wrong_rule_is_refused(tmp_path, rule, message):
    with pytest.raises(sim.errors.ScenarioError, match=message):
        load(tmp_path, rule)
