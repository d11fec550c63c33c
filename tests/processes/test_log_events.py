"""`log_events` turns log lines into events."""

import pytest

import simharness as sim
from simharness.processes.host.log_events import with_log_events
from simharness.processes.net.names import HostNames
from simharness.simulator.scenario_files.emit import emit
from tests.processes.executable.support import needs

ADDRESS_OF_B = HostNames("ab").address_of["b"]


def load(folder, rule):
    file = folder / "logs.toml"
    file.write_text(
        'name = "logs"\nseed = 1\nduration_ns = 1_000_000_000\npeers = [{ id = "a", kind = "executable" }]\n'
        f'[executable]\ncommand = ["echo", "a:80 won term 7"]\nlog_events = [{{ {rule} }}]\n'
    )
    return sim.load(file)


@needs()
def test_the_rules_survive_in_a_saved_file(tmp_path):
    saved = tmp_path / "saved.toml"
    rule = r"pattern = '(?P<by>\S+) won term (?P<term>\d+)', kind = 'Elected', role = 'leader', as_peer_id = ['by']"
    saved.write_text(emit(load(tmp_path, rule)))
    (elected,) = sim.simulate(sim.load(saved)).trace.of_kind("Elected")
    assert elected.event == {"kind": "Elected", "by": "a", "term": 7, "role": "leader"}


@pytest.mark.parametrize(("text", "value"), [("-3", -3), ("1", "1"), ("007", "007"), ("9" * 20, "9" * 20)])
def test_the_first_matching_rule_adds_an_event(text, value):
    line = {"kind": "ProgramLogged", "text": text}
    rules = [{"pattern": "(?P<value>.+)(?P<absent>x)?", "kind": "First"}, {"pattern": "", "kind": "Second"}]
    assert list(with_log_events([line], rules, ["1"], file="a")) == [line, {"kind": "First", "value": value}]


def event_of_address(address):
    rule = {"pattern": "(?P<peer>.+) (?P<raw>.+)", "kind": "Lost", "as_peer_id": ["peer"]}
    line = {"kind": "ProgramLogged", "text": f"{address} {address}"}
    _, event = with_log_events([line], [rule], ["a", "b"], file="a")
    return event


@pytest.mark.parametrize("form", ["b", "b:7946", "{}", "{}:7946", "::ffff:{}", "[::ffff:{}]:7946"])
def test_only_a_listed_group_becomes_a_peer_id(form):
    address = form.format(ADDRESS_OF_B)
    assert event_of_address(address) == {"kind": "Lost", "peer": "b", "raw": address}


@pytest.mark.parametrize("address", ["c:7946", "127.0.0.1:7946", "[fd00::2]:7946", "b:http"])
def test_an_address_of_no_peer_is_an_error(address):
    with pytest.raises(sim.errors.InputError, match=r"the group `peer` matched .* no peer has that address"):
        event_of_address(address)


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("kind = 'X'", "must be a regular"),
        ("kind = 'X', pattern = '('", "is not a valid"),
        ("kind = 'X', pattern = '(?P<kind>.)'", "both a group and a key"),
        ("pattern = 'x'", "must name"),
        ("kind = 'Mutation', pattern = 'x'", "reserved"),
        ("kind = 'X', pattern = '(?P<peer>.)', as_peer_id = 'peer'", "must be a list of group names"),
        ("kind = 'X', pattern = '(?P<peer>.)', as_peer_id = ['pear']", "has no group `pear`"),
        ("kind = 'X', pattern = '(?P<peer>.)', as_peer_ids = ['peer']", "Only `as_peer_id` takes a list"),
    ],
)
def test_a_wrong_rule_is_refused(tmp_path, rule, message):
    with pytest.raises(sim.errors.ScenarioError, match=message):
        load(tmp_path, rule)
