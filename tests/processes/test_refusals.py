"""What stops a run, or a scenario, because of a program: one message that names the peer, the place and what to do."""

import pytest

from simharness.processes.program.kind import KIND
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support.errors import EngineAbort, InputError
from tests.processes.running import run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entry", "line"), [("spins", "while True:"), ("waits_for_real", "ctypes.CDLL(None).sleep(1000)")]
)
def test_a_program_that_never_waits_is_named_with_its_line(entry: str, line: str) -> None:
    with pytest.raises(EngineAbort) as raised:
        run(f"storing:{entry}", turn_seconds=1)
    abort = raised.value
    assert (abort.rule, abort.host_id, abort.at_ns) == ("program-does-not-wait", "a", 1_000_000_000)
    assert "has not waited for 1 s of wall time at" in abort.detail
    assert f"in {entry}" in abort.detail
    assert line in abort.detail or "pass" in abort.detail


@pytest.mark.slow
def test_a_module_with_sockets_of_its_own_counts_as_missing() -> None:
    """Programs that ask first whether it is installed can do without it. An import says why it is refused."""
    found, refused = run("waiting:optional_modules").printed()
    assert found == "None json"
    assert refused.startswith("uvloop is not simulated")


def test_a_module_that_cannot_be_preloaded_stops_the_run() -> None:
    with pytest.raises(
        InputError, match=r"preload\nrule: cannot import tests[.]processes[.]apps[.]broken: ZeroDivision"
    ):
        run("waiting:sleeps", preload=["tests.processes.apps.broken"])


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        (
            "broken:main",
            r"ZeroDivisionError: division by zero .*broken.py, line 3",
        ),
        (
            "waiting:sleep",
            r"AttributeError: module .* has no attribute 'sleep'",
        ),
    ],
)
def test_a_program_that_cannot_be_loaded_is_refused(entry: str, message: str) -> None:
    with pytest.raises(
        InputError, match=f"file: tests.processes.apps.{entry}\nfield: .code.\nrule: cannot be loaded: {message}"
    ):
        run(entry)


@pytest.mark.parametrize(
    ("config", "field", "rule"),
    [
        ({}, "entry", "must name a function"),
        ({"entry": 3}, "entry", "must be a string, not an integer"),
        ({"entry": "a b"}, "entry", "must name a function"),
        ({"entry": "tests.processes.nothing:main"}, "entry", "there is no module 'tests.processes.nothing'"),
        ({"entry": "no_package.at_all"}, "entry", "there is no module 'no_package'"),
        ({"entry": "json.tool", "args": "x"}, "args", "must be an array, not a string"),
        ({"entry": "json.tool", "env": {"A": 1}}, "env.A", "must be a string, not an integer"),
        ({"entry": "json.tool", "thread_order": "any"}, "thread_order", "unknown value; known: first, drawn"),
        ({"entry": "json.tool", "preload": ["a-b"]}, "preload[0]", "must be the name of a module"),
        ({"entry": "json.tool", "preload": ["no_such_module"]}, "preload[0]", "there is no module 'no_such_module'"),
        ({"entry": "json.tool", "writable": ["/no/such/place"]}, "writable[0]", "there is no file or directory"),
        ({"entry": "json.tool", "turn_seconds": 0}, "turn_seconds", "must be an integer from 1 to 3600"),
        ({"entry": "json.tool", "decoder": "json.tool:main"}, "decoder", "is imported outside the simulation"),
        ({"entry": "json.tool", "outage_errors": ["Down"]}, "outage_errors[0]", "must name a class with its module"),
        ({"entry": "json.tool", "decoder": "json"}, "decoder", "must name a function"),
        ({"entry": "json.tool", "entri": ""}, "entri", "unknown field"),
    ],
)
def test_a_wrong_configuration_is_refused(config: dict[str, object], field: str, rule: str) -> None:
    facts = PeerFacts(id="a", initial_state="ready", tick_period_ns=0, peer_ids=("a",))
    (error,) = resolve_config(KIND, config, facts).errors
    assert error.field == f"kind_config.{field}"
    assert error.rule.startswith(rule)


def test_other_platforms_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """One error says where programs run, whatever else is wrong."""
    monkeypatch.setattr("sys.platform", "win32")
    facts = PeerFacts(id="a", initial_state="ready", tick_period_ns=0, peer_ids=("a",))
    (error,) = resolve_config(KIND, {}, facts).errors
    assert error.field == "kind"
    assert error.rule.startswith("programs run on Linux and macOS only, not on win32")
