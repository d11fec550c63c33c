"""A property that has tested nothing is no Pass."""

import pytest

import simharness as sim
from simharness.report.vacuity_text import describe_missed_goals
from simharness.systems.swim.assertions import ConvergenceAfter
from tests.stateful.running import explore, project, run_pytest


class Idle:
    """Sends nothing. Peer `a` records one event."""

    def __init__(self, context):
        self.is_first = context.host_id == "a" and context.instance == 0

    def start(self, now_ns):
        return [sim.host.RecordEvent({"kind": "Started"})] if self.is_first else []

    def recv(self, message, now_ns):
        return []


class Dead(sim.Node):
    def on_get(self, sender, request):
        pass

    on_put = on_get


class Late(sim.Node):
    def on_start(self):
        self.after(3 * sim.NS_PER_S, self.record, "Late")


class WriteOnly(Dead):
    def on_put(self, sender, request):
        self.reply(request)


class ReadOnly(Dead):
    on_get = WriteOnly.on_put


class Busy(sim.Client):
    workload, reads = ("get", "put"), ("get",)
    timeout_ns, pause_ns = 200 * sim.NS_PER_MS, 0

    def next_operation(self):
        return self.workload[self.number % 2], None, self.number


DEAD = sim.JsonKind("tests.search.test_vacuous:DEAD", Dead)
LATE = sim.JsonKind("tests.search.test_vacuous:LATE", Late)
WRITE_ONLY = sim.JsonKind("tests.search.test_vacuous:WRITE_ONLY", WriteOnly)
READ_ONLY = sim.JsonKind("tests.search.test_vacuous:READ_ONLY", ReadOnly)
BUSY = sim.JsonKind("tests.search.test_vacuous:BUSY", Busy)
KIND = sim.JsonKind("tests.search.test_vacuous:KIND", Idle, event_kinds=["Started", "Lost"])
UNDECLARED = sim.JsonKind("tests.search.test_vacuous:UNDECLARED", Idle)
NEVER_LOST = sim.EventCount(event_kind="Lost", max=0)


class Sound(sim.SimulationMachine):
    scenarios = sim.meshes(KIND, peers=2)
    assertions = (NEVER_LOST,)
    max_duration_ms, max_examples = 1_000, 6


@sim.check
def counted(run, event):
    """Judges the events of one kind."""
    return sim.CheckResult(len(run.of_kind(event)), [])


def missed(**attributes):
    stats, error = explore(type("Changed", (Sound,), attributes))
    assert error is None
    return describe_missed_goals(stats.goals)


@pytest.mark.parametrize(
    "attributes",
    [
        {},
        {
            "assertions": (
                sim.EventCount(event_kind="Started", max=1),
                sim.EventCount(event_kind="Started", peer="a", max=1),
            )
        },
        {
            "faults": sim.faults(sim.fault.Restart, sim.fault.Partition, sim.fault.Heal, sim.fault.MessageLoss),
            "max_examples": 20,
        },
        {"faults": sim.faults(sim.fault.PeerKill, peers=["b"])},
        {"faults": sim.faults(sim.fault.Restart, sim.after_events("Started"))},
    ],
)
def test_no_false_alarm(attributes):
    """`max = 0` means never. A restart has an effect even if no record shows it, and one effect is enough."""
    assert missed(**attributes) == []


@pytest.mark.parametrize(
    ("attributes", "reason"),
    [
        ({"assertions": (sim.EventCount(event_kind="Lost", max=5),)}, "no Lost occurred in any example"),
        ({"assertions": (sim.EventCount(event_kind="Lost", min=0, max=5),)}, "no Lost occurred in any example"),
        ({"assertions": (sim.EventCount(event_kind="Started", peer="b", max=5),)}, "no Started of b occurred"),
        ({"assertions": (sim.checks.EventRate(event_kind="Lost", window_ns=9, max_per_window=1),)}, "no Lost occurred"),
        ({"assertions": (sim.EventCount(event_kind="Lots", max=0),)}, "no host records Lots"),
        ({"faults": sim.faults(sim.fault.Restart, sim.after_events("Startet"))}, "no Startet occurred"),
        ({"faults": sim.faults(sim.fault.Restart, sim.after_events("Started", "Lost"))}, "no Lost occurred"),
        (
            {
                "scenarios": sim.meshes(UNDECLARED, peers=2),
                "faults": sim.faults(sim.fault.Restart, sim.after_events("Startet")),
            },
            "no Startet occurred",
        ),
        (
            {
                "scenarios": sim.meshes(LATE, peers=2),
                "faults": sim.faults(sim.fault.Restart, sim.after_events("Late"), down_ms=10),
                "quiet_ms": 5_000,
            },
            "no fault followed Late",
        ),
        ({"assertions": ()}, "there is no assertion"),
        (
            {"assertions": tuple(sim.checks.with_parameters(counted, event=kind) for kind in ("Started", "Lost"))},
            "counted(event=Lost) is Inconclusive",
        ),
        (
            {"assertions": (NEVER_LOST, ConvergenceAfter.in_quiet_phase(within_ms=1))},
            "ConvergenceAfter.in_quiet_phase (assertions[1]) gave no assertion",
        ),
        ({"faults": sim.faults(sim.fault.Partition, sim.fault.Heal)}, "no fault had an effect"),
        ({"faults": sim.faults(sim.fault.Heal)}, "no fault had an effect"),
        (
            {"faults": sim.faults(sim.fault.Restart, sim.fault.RelayKill), "max_examples": 20},
            "the fault relay_kill cannot apply",
        ),
        ({"faults": sim.faults(sim.fault.Restart, peers=["a", "serevr"])}, "faults are limited to serevr"),
    ],
)
def test_what_was_not_tested_is_named(attributes, reason):
    """Each has one reason, with its remedy."""
    (line,) = missed(**attributes)
    assert reason in line


@pytest.mark.parametrize(
    ("server", "reasons"),
    [
        (DEAD, ["no read was answered", "no operation put got", "no operation get got"]),
        (WRITE_ONLY, ["no read was answered", "no operation get got"]),
        (READ_ONLY, ["no operation put got"]),
    ],
)
def test_a_call_without_any_answer_is_named(server, reasons):
    """All three servers are linearizable."""
    scenarios = sim.meshes({server: 1, BUSY: 1}, link=sim.links(latency_ms=5), tick_ms=50)
    lines = missed(assertions=(sim.linearizable,), scenarios=scenarios)
    assert len(lines) == len(reasons)
    assert all(reason in line for reason, line in zip(reasons, lines, strict=True))


def test_a_parameter_cannot_replace_its_check():
    """Both would be the field `kind` of the scenario file."""
    with pytest.raises(TypeError, match="rename it"):
        sim.checks.with_parameters(counted, kind="Lost")


MODULE = """
import pytest
import simharness as sim
from tests.search.test_vacuous import NEVER_LOST, KIND, Sound

class Base(sim.SimulationMachine):
    scenarios, max_duration_ms, max_examples = sim.meshes(KIND, peers=2), 500, 2

class WithoutLine(Base):
    assertions = (sim.EventCount(event_kind="Started", max=0),)

class WithLine(Base):
    assertions = (NEVER_LOST,)

class Vacuous(Base):
    assertions = (sim.EventCount(event_kind="Lost", max=5),)

class OwnTeardown(WithoutLine):
    def teardown(self):
        pass

@pytest.mark.skip
class Marked(WithoutLine):
    pass

class _Private(WithoutLine):
    pass

class NoTest(WithoutLine):
    __test__ = False

TestWithLine = WithLine.TestCase
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_pytest_runs_each_property_of_a_module_once(tmp_path):
    """It needs no `TestCase` line. Base classes and imported properties are left out. A vacuous one fails."""
    done = run_pytest(project(tmp_path, test_all=MODULE), "-v", env={"PYTHONHASHSEED": "0"})
    lines = [line for line in done.stdout.splitlines() if line.startswith("test_all.py::")]
    assert {name.split("::")[1] for name in lines} == {
        *("WithoutLine", "Vacuous", "OwnTeardown", "Marked", "TestWithLine")
    }
    assert "3 failed, 1 passed, 1 skipped" in done.stdout
    assert "vacuous: no Lost occurred in any example" in done.stdout
    assert "is Fail at 0 ms in own_teardown" in done.stdout  # its `teardown` need not call `super()`
