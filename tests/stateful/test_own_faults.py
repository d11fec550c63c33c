"""A user's `NodeFault` goes through the search, the shrinker, files and bundles, and its mistakes get clear errors."""

import json
import sys
from pathlib import Path
from typing import Literal

import pytest
from hypothesis.stateful import rule
from msgspec.structs import replace

import simharness as sim
from simharness.cli.main import main
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search.coverage.goals import EFFECT
from simharness.search.faults.milder_faults import milder_faults
from simharness.search.judge_run import judge_first_run, run_example
from simharness.simulator.plugins import fault_classes
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.custom import UnloadedFault
from simharness.simulator.scenario.mutations import LOADED_CLASSES
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.simulator.scenario_files.resolved import read_resolved
from tests.cli.support import run_process
from tests.installed import install
from tests.stateful.running import explore, project, run_pytest

MS = 10**6
NodeFault = sim.fault.NodeFault


class Keeper(sim.Node):
    """Reports a loss once three of its items are gone."""

    def on_start(self):
        self.items = list(range(20))

    def on_tick(self):
        if len(self.items) <= 17:
            self.record("Lost")
        self.items = list(range(20))


class Drop(NodeFault, frozen=True):
    count: int
    where: Literal["newest", "any"] = "newest"
    is_loud: bool = True
    drawn_from = {"count": range(1, 10), "where": ("newest", "any")}

    def apply(self, node):
        del node.items[-self.count :]

    def milder(self):
        yield replace(self, is_loud=False)


class Idle(NodeFault, frozen=True):
    def apply(self, node):
        return False


class Raises(NodeFault, frozen=True):
    def apply(self, node):
        return node.missing


class Wipe(NodeFault, frozen=True):
    duration_ns: int
    extra_ns: int = 0

    def apply(self, node):
        node.record("Wiped")

    def steps(self):
        return [sim.fault.Restart(at_ns=self.at_ns, peers=(self.peer,), down_ns=self.duration_ns + self.extra_ns)]


class Cuts(NodeFault, frozen=True):
    def apply(self, node): ...

    def steps(self):
        return [sim.fault.PeerKill(at_ns=self.at_ns, peer=self.peer)]


class Commands(Cuts, frozen=True):
    def steps(self):
        return [sim.fault.GiveCommand(at_ns=self.at_ns, peer=self.peer, call="put")]


class Recurs(Cuts, frozen=True):
    def steps(self):
        return [self]


class Lazy(NodeFault, frozen=True):
    def apply(self, node):
        return (node.items.pop() for _ in range(3))


class Misspelt(NodeFault, frozen=True):
    def __post_init__(self):
        raise AttributeError("typo")

    def apply(self, node): ...


class Maybe(NodeFault, frozen=True):
    has_effect: bool = False

    def apply(self, node):
        return self.has_effect


class Named(NodeFault, frozen=True, tag="named"):
    def apply(self, node): ...


KEEPER = sim.JsonKind(f"{__name__}:KEEPER", Keeper)
KEEPER.accepts += (NodeFault,)
BASE = f'name = "own"\nseed = 1\nduration_ns = 1_000_000_000\npeers = [{{ id = "a", kind = "{KEEPER.kind_tag}" }}]\n'
NEVER_LOST = sim.EventCount(event_kind="Lost", max=0)


def scenario_with(*mutations):
    return replace(loads(BASE, KINDS), mutations=mutations)


def machine(peers, *classes, **attributes):
    defaults = {"scenarios": sim.meshes(KEEPER, peers=peers), "assertions": (NEVER_LOST,), "max_duration_ms": 2_000}
    return type("Keeps", (sim.SimulationMachine,), {**defaults, "faults": sim.faults(*classes), **attributes})


@pytest.mark.slow
@pytest.mark.parametrize("source", ["rules", "nemesis"])
def test_a_search_draws_the_fault_and_shrinks_it_to_its_mildest_form(source, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if source == "nemesis":
        monkeypatch.setattr(
            "simharness.search.faults.allowed.Faults.subsets", lambda self: sim.ints(0, 0).map(lambda _: ())
        )
    _, error = explore(machine(3 if source == "nemesis" else 1, Drop))
    scenario = error.failure.scenario
    (fault,) = [*scenario.mutations, *[entry.mutation for entry in scenario.triggered]]
    assert (type(fault), fault.count, fault.where, fault.is_loud) == (Drop, 3, "newest", False)


def test_an_earlier_value_is_milder_even_if_it_is_longer():
    fault = Drop(peer="a", count=1, where="any", is_loud=False)
    (milder,) = [variant for variant in milder_faults(fault, sim.faults(Drop)) if variant != fault]
    assert (milder.where, milder.magnitude() < fault.magnitude()) == ("newest", True)


def test_a_fault_without_an_effect_is_not_a_pass(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result, _ = explore(machine(1, Idle, max_examples=5))
    assert result.goals[EFFECT] is False
    assert Idle.kind in result.requires


def test_other_faults_do_not_hide_one_without_an_effect(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result, _ = explore(machine(1, Idle, sim.fault.Restart, max_examples=15))
    (message,) = describe_missed_goals(result.goals)
    assert message.startswith(f"the fault {Idle.kind} had no effect")


class InjectsByHand(sim.SimulationMachine):
    scenarios = sim.meshes(KEEPER, peers=1)
    faults = sim.faults(Drop)

    @rule()
    def drop(self):
        self.inject(Drop(at_ns=self.now_ns, peer="a", count=1))
        raise AssertionError("in the rule")


def test_the_failure_of_a_rule_that_injects_the_fault_is_saved(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    _, error = explore(InjectsByHand)
    assert loads(emit(error.failure.scenario), KINDS).assertions[-1].injected[0].endswith(Drop.kind)


def test_an_exception_in_the_class_is_bad_input(tmp_path, capsys):
    file = tmp_path / "scenario.toml"
    file.write_text(f'{BASE}mutations = [{{ at_ns = 1, kind = "{Misspelt.kind}", peer = "a" }}]')
    assert main(["run", str(file), "--out", str(tmp_path / "out")]) == 2
    assert "`__post_init__` raised AttributeError" in capsys.readouterr().err


def test_a_fault_does_not_get_the_effect_of_a_later_one():
    scenario = scenario_with(Maybe(at_ns=MS, peer="a"), Maybe(at_ns=2 * MS, peer="a", has_effect=True))
    assert judge_first_run(run_example(scenario, KINDS), KINDS).counters[Maybe.kind] == 1


def test_steps_are_applied_and_count_as_one_fault():
    example = run_example(scenario_with(Wipe(at_ns=MS, peer="a", duration_ns=200 * MS)), KINDS)
    kinds = [mutation.kind for mutation in example.run.trace.applied_mutations()]
    assert kinds == [Wipe.kind, "restart", "peer_kill", "peer_resurrect"]
    counters = judge_first_run(example, KINDS).counters
    assert (counters[Wipe.kind], counters["restart"], example.run.trace.faults_end_ns) == (1, 0, 201 * MS)


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (Raises(at_ns=MS, peer="a"), "Raises.apply: raised AttributeError"),
        (Wipe(at_ns=MS, peer="a", duration_ns=MS, extra_ns=1), "Wipe.steps: .* be over within"),
        (Cuts(at_ns=MS, peer="a"), "Cuts.steps: one of these faults never ends"),
        (Commands(at_ns=MS, peer="a"), "Commands.steps: .* is not a built-in fault"),
        (Recurs(at_ns=MS, peer="a"), "Recurs.steps: .* is not a built-in fault"),
        (Lazy(at_ns=MS, peer="a"), "Lazy.apply: .* not generator"),
    ],
)
def test_a_wrong_effect_is_an_error_and_no_failure(fault, message):
    with pytest.raises(sim.errors.InputError, match=message):
        sim.simulate(scenario_with(fault))


def test_a_bundle_is_read_without_the_class(monkeypatch):
    scenario = scenario_with(Wipe(at_ns=MS, peer="a", duration_ns=5 * MS, extra_ns=7))
    text = emit(scenario)
    assert loads(text, KINDS) == scenario
    monkeypatch.delitem(LOADED_CLASSES, Wipe.kind)
    (unloaded,) = read_resolved(text).mutations
    assert (type(unloaded), unloaded.over_ns(), unloaded.describe()) == (UnloadedFault, 6 * MS, "wipe: extra_ns 7")
    assert emit(read_resolved(text)) == text


def test_a_plugin_gives_a_short_name(tmp_path, monkeypatch):
    fault_classes._class_of_plugin.cache_clear()
    install(tmp_path, monkeypatch, keepers=f'Plugin(faults={{"named": "{__name__}:Named"}})')
    try:
        assert sim.faults(Named).kinds == ("named",)
        text = f'{BASE}mutations = [{{ at_ns = 1, kind = "named", peer = "a" }}]'
        assert sim.simulate(loads(text, KINDS)).trace.of_kind("FaultApplied")[0].event["fault"] == "named"
    finally:
        fault_classes._class_of_plugin.cache_clear()


@pytest.mark.parametrize(
    ("bases", "body", "message"),
    [
        ("NodeFault", "share: float = 0.5", "cannot hold the field `share`"),
        ("NodeFault", "count: int", "cannot draw the field `count`"),
        ("NodeFault", "count: int | None = 1", "needs None as its default"),
        ("NodeFault", "target: str = ''", "rename the field"),
        ("NodeFault", "drawn_from = {'count': [1]}", "not one of the class's own fields"),
        ("NodeFault", "count: int; drawn_from = {'count': [1, -1]}", "has -1: must be an integer from 0"),
        ("NodeFault", "count: int; drawn_from = {'count': sim.ints(1, 2)}", "must be a list or a range"),
        ("NodeFault", "apply = NodeFault.apply", "define `apply`"),
        ("NodeFault", "async def apply(self, node): ...", "plain `def`"),
        ("NodeFault", "def over_ns(self): ...", "cannot define `over_ns`"),
        ("NodeFault, tag='partition'", "", "already stands for simharness"),
        ("NodeFault, tag='unlisted'", "", "no plugin has the fault 'unlisted'"),
        ("sim.fault.PeerPause", "", "your own subclass of NodeFault"),
    ],
)
def test_a_mistake_in_the_class(bases, body, message, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "Wrong", None, raising=False)
    exec(f"class Wrong({bases}):\n    def apply(self, node): ...\n    {body}", globals())  # noqa: S102
    with pytest.raises(sim.errors.InputError, match=message):
        sim.faults(globals()["Wrong"])


def test_a_class_in_a_function_is_refused():
    class Local(NodeFault, frozen=True):
        def apply(self, node): ...

    with pytest.raises(sim.errors.InputError, match="a new process cannot import it"):
        sim.faults(Local)


NODES = """
import simharness as sim

class Flag(sim.Node):
    is_broken = False

    def on_tick(self):
        if self.is_broken:
            self.record("Broken")

FLAG = sim.JsonKind("nodes:FLAG", Flag)
FLAG.accepts += (sim.fault.NodeFault,)
"""
PROPERTY = """
import simharness as sim
from nodes import FLAG

class Break(sim.fault.NodeFault):
    def apply(self, node):
        node.is_broken = True

class Holds(sim.SimulationMachine):
    scenarios = sim.meshes(FLAG, peers=2)
    faults = sim.faults(Break)
    assertions = (sim.EventCount(event_kind="Broken", max=0),)
    max_duration_ms = 1_000
"""


@pytest.mark.slow
def test_other_processes_find_a_class_in_a_folder_of_tests(tmp_path: Path):
    project(tmp_path, nodes=NODES).joinpath("tests").mkdir()
    module = tmp_path / "tests/test_flag.py"
    module.write_text(PROPERTY)
    assert "Break(at_ns=" in run_pytest(tmp_path, "--hypothesis-seed=1").stdout
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    assert 'kind = "tests/test_flag.py:Break"' in file.read_text()
    assert "known failure" in run_pytest(tmp_path, "--hypothesis-seed=2").stdout

    assert run_process(tmp_path, "run", str(file), "--out", "again").returncode == 1
    events = "events.ndjson"
    assert tmp_path.joinpath("again", events).read_bytes() == file.with_name("bundle").joinpath(events).read_bytes()
    for seeds in ("0..8", "0..9"):  # the second sweep reads the rows of the first
        options = ("--seeds", seeds, "--jobs", "2", "--json", "--out", "rows.ndjson")
        sweep = run_process(tmp_path, "sweep", "tests/test_flag.py::Holds", *options)
        assert sweep.returncode == 1, sweep.stderr
        assert "tests/test_flag.py:Break" in json.dumps(json.loads(sweep.stdout))

    module.write_text("open('imported', 'w')")
    evaluation = run_process(tmp_path, "eval", "again")
    assert (evaluation.returncode, evaluation.stderr, tmp_path.joinpath("imported").exists()) == (1, "", False)
    assert "cannot be loaded" in run_process(tmp_path, "run", str(file)).stderr


def test_a_grace_period_is_refused_where_nothing_can_be_killed(monkeypatch):
    monkeypatch.setattr(KEEPER, "accepts", (sim.fault.ProcessSignal,))
    with pytest.raises(sim.errors.ScenarioError, match=r"grace_ns\n.*accepts no process_exit"):
        loads(f'{BASE}mutations = [{{ at_ns = 1, kind = "process_signal", peer = "a", grace_ns = 1 }}]', KINDS)
