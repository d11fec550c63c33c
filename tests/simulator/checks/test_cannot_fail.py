"""An assertion that cannot fail never passes."""

import pytest

import simharness as sim
from simharness.simulator.plugins.registry import KINDS, assertion_class, assertion_table
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.simulator.scenario_files.named_check import import_check
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.systems.swim.assertions import NoDeadWhenProbesOk
from tests.simulator.checks.support import Run, outcome
from tests.stateful.running import run_pytest

WINDOW = {"window_start_ns": 0, "window_end_ns": 9}
REVERSED = {"window_start_ns": 9, "window_end_ns": 8}
LOAD = {"idle_from_ns": 0, "max_messages_factor": 1}
CANNOT_FAIL = [
    (assertion_class(kind) if kind in assertion_table() else import_check(kind))(**parameters)
    for kind, parameters in [
        ("event_count", {"event_kind": "Done", "min": 0}),
        ("event_count", {"event_kind": "ProgramFailed", "min": 0, "peer": "a"}),
        ("event_count", {"event_kind": "Done"}),
        ("all_alive_at", {"peers": (), "at_ns": 5}),
        ("all_alive_throughout", {"peers": ("a", "a"), **WINDOW}),
        ("none_dead_throughout", {"peers": (), **WINDOW}),
        ("convergence_after", {"peers": ("a",), "after_ns": 0, "within_ns": 9}),
        ("know_each_other", {"peers": ("a",), "from_ns": 0}),
        ("no_new_accusation", {"peers": ("a", "b"), **REVERSED}),
        ("peer_stays_dead", {"peer": "a", "observers": (), **WINDOW}),
        ("peer_stays_dead", {"peer": "a", "observers": ("a",), **WINDOW}),
        ("name_resolves_within", {"name": "x", "observers": (), "from_ns": 0, "within_ns": 9}),
        ("load_bounded", {"period_ns": 10, **LOAD, **WINDOW}),
        ("load_bounded", {"period_ns": 2, **LOAD, **REVERSED}),
    ]
]


def define(assertion):
    return type("Mine", (sim.SimulationMachine,), {"__module__": __name__, "assertions": (assertion,)})


@pytest.mark.parametrize("assertion", CANNOT_FAIL, ids=repr)
def test_a_property_refuses_it(assertion):
    with pytest.raises(TypeError, match=rf"`assertions\[0\]`, {type(assertion).__name__}"):
        define(assertion)


@pytest.mark.parametrize("assertion", CANNOT_FAIL, ids=repr)
def test_its_verdict_is_inconclusive(assertion):
    run = Run().sent(1, "a", "Ping", 1).snaps(5, "a", "b")
    assert outcome(assertion, run) == "Inconclusive"


def test_a_count_may_tolerate_failing_programs():
    tolerance = sim.EventCount(event_kind="ProgramFailed", min=0)
    define(tolerance)
    assert outcome(tolerance, Run()) == "Pass"


@pytest.mark.parametrize(("timeout_ns", "expected"), [(1, "Inconclusive"), (10**9, "Pass")])
def test_a_suspicion_timeout_must_exceed_the_tick_period(timeout_ns, expected):
    assertion = NoDeadWhenProbesOk(peer="a", suspicion_timeout_ns=timeout_ns, **WINDOW)
    assert outcome(assertion, Run().acked(1, "b", "a")) == expected


def test_a_stored_file_still_loads():
    text = """
    name = "stored"
    seed = 1
    duration_ns = 100
    peers = [{ id = "a", kind = "swim" }, { id = "b", kind = "swim" }]
    assertions = [{ kind = "event_count", event_kind = "Done", min = 0 }]
    """
    scenario = loads(text, KINDS)
    assert scenario.assertions == read_resolved(emit(scenario)).assertions == (CANNOT_FAIL[0],)


@pytest.mark.slow
def test_a_property_fails_if_its_template_finds_no_peers(tmp_path):
    tmp_path.joinpath("test_typo.py").write_text(
        "import simharness as sim\n"
        "from simharness.systems.swim.assertions import AllAliveThroughout\n"
        "class Typo(sim.SimulationMachine):\n"
        "    scenarios = sim.meshes('swim')\n"
        "    assertions = (AllAliveThroughout.all_peers(kind='swin'),)\n"
        "    max_duration_ms = 1_000\n"
        "    max_examples = 2\n",
        "utf-8",
    )
    output = run_pytest(tmp_path, "-q").stdout
    assert "1 failed" in output
    assert "field: assertions[0].peers\nrule: must not be empty" in output
