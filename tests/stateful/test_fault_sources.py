"""A fault reaches a property in two ways only: a rule injects it, or the drawn scenario contains it."""

import importlib
import sys
from dataclasses import replace

import pytest
from hypothesis.stateful import initialize, rule

import simharness as sim
from simharness.search.example.simulation import Simulation
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.errors import ArgumentError
from tests.stateful.running import REPO
from tests.stateful.test_nemesis import MS, WithPlans


def bundled_machines():
    """Return the properties that `pytest properties/` runs, including those in a library's suite."""
    machines = []
    for file in sorted(REPO.glob("properties/*/test_*.py")):
        module = importlib.import_module(".".join(file.relative_to(REPO).with_suffix("").parts))
        classes = [value for name, value in vars(module).items() if isinstance(value, type) and name[0] != "_"]
        classes += [member for cls in classes for member in vars(cls).values() if isinstance(member, type)]
        machines += [cls for cls in classes if issubclass(cls, sim.SimulationMachine) and hasattr(cls, "scenarios")]
    return list(dict.fromkeys(machines))


@pytest.fixture
def injected(monkeypatch):
    """Return a list of the faults that rules inject, each with whether the nemesis has proposed it."""
    found = []

    def spy_on(owner, name):
        original = getattr(owner, name)

        def spy(self, *faults, **options):
            caller = sys._getframe(1)
            machine = caller.f_locals.get("self")
            rules = [item.function.__name__ for item in getattr(machine, "rules", ())]
            # The rules of all built-in faults share one function.
            if caller.f_code.co_name in rules or caller.f_code.co_qualname == "fault_rule.<locals>.inject":
                found.extend((fault, fault is machine._proposal) for fault in faults)
            return original(self, *faults, **options)

        monkeypatch.setattr(owner, name, spy)

    spy_on(sim.SimulationMachine, "inject")
    spy_on(Simulation, "inject_after")
    return found


def faults_from_elsewhere(machine, seed, injected):
    injected.clear()
    drawn = SeededExamples(machine.name, machine).example(seed)
    known = [mutation_of(fault) for fault in (*faults_of(drawn.origin().base), *[fault for fault, _ in injected])]
    mutations = [mutation_of(fault) for fault in faults_of(drawn.scenario)]
    faults = [item for item in mutations if not (item.is_end(drawn.scenario) or isinstance(item, GiveCommand))]
    return [fault for fault in faults if fault not in known]


@pytest.mark.slow
def test_each_fault_of_a_bundled_machine_comes_from_a_rule_or_its_scenario(injected):
    pytest.importorskip("numpy")
    machines = bundled_machines()
    assert len(machines) >= 55
    by_proposal = set()
    for machine in machines:
        for seed in range(2 if machine.faults.kinds else 1):
            assert faults_from_elsewhere(machine, seed, injected) == [], machine.name
            by_proposal |= {is_proposed for _, is_proposed in injected}
    assert by_proposal == {False, True}


def test_a_fault_that_bypasses_the_rules_is_seen(injected):
    class Bypasses(WithPlans):
        def _offer_to_rule(self, fault):
            self.run.inject(fault)
            return True

    assert any(faults_from_elsewhere(Bypasses, seed, injected) for seed in range(8))


def proposals(machine, injected):
    examples = SeededExamples(machine.name, machine)
    for seed in range(8):
        examples.example(seed)
    return [fault for fault, is_proposed in injected if is_proposed]


def test_the_users_may_limits_the_nemesis(injected):
    class LatePauses(WithPlans):
        faults = sim.faults(sim.fault.PeerPause, sim.fault.LossBurst, duration_ms=sim.ints(10, 50))

        @initialize()
        def choose_calm_start(self):
            self.advance(300)  # the nemesis may propose a fault meanwhile
            self.calm_ns = 500 * MS

        def may(self, fault_class):
            return self.now_ns >= self.calm_ns and fault_class is sim.fault.PeerPause and super().may(fault_class)

    accepted = proposals(LatePauses, injected)
    assert {(fault.kind, fault.at_ns >= 500 * MS) for fault in accepted} == {("peer_pause", True)}


class WaitsForRule(WithPlans):
    faults = sim.faults(sim.fault.Restart, peers=["a"])
    is_ready: bool = False

    @rule()
    def get_ready(self):
        self.advance(100)
        self.is_ready = True

    def may(self, fault_class):
        return self.is_ready and super().may(fault_class)


def test_the_shrinker_keeps_the_step_that_allows_a_fault():
    examples = SeededExamples("waits", WaitsForRule)
    drawn = next(drawn for drawn in map(examples.example, range(20)) if drawn.scenario.mutations)
    origin = drawn.origin()
    assert len(list(origin.completed(drawn.scenario))) == 1
    assert list(replace(origin, steps=()).completed(drawn.scenario)) == []


def test_an_error_of_may_is_not_a_failure_of_the_waiting_rule():
    class Raises(WithPlans):
        is_busy: bool = False

        @rule()
        def wait(self):
            self.is_busy = True
            self.advance(900)
            self.is_busy = False

        def may(self, fault_class):
            return not (self.is_busy and {}["oops"]) and super().may(fault_class)

    with pytest.raises(ArgumentError, match=r"raises\.may.*KeyError: 'oops'"):
        proposals(Raises, [])


def triggered_kinds(machine):
    examples = SeededExamples(machine.name, machine)
    return {entry.mutation.kind for seed in range(6) for entry in examples.example(seed).scenario.triggered}


@pytest.mark.slow
def test_no_fault_escapes_a_limit_by_waiting_for_an_event():
    class Unlimited(WithPlans):
        faults = sim.faults(sim.fault.Restart, sim.fault.PeerPause)

    class WithMay(Unlimited):
        def may(self, fault_class):
            return super().may(fault_class)

    def restart(_machine):
        pass

    assert triggered_kinds(Unlimited) == {"restart", "peer_pause"}
    assert triggered_kinds(WithMay) == set()
    assert "restart" not in triggered_kinds(type("OwnRestarts", (Unlimited,), {"restart": rule()(restart)}))


def test_a_replaced_rule_takes_no_proposals(injected):
    class OwnRestarts(WithPlans):
        @rule()
        def restart(self):
            pass

    assert {fault.kind for fault in proposals(OwnRestarts, injected)} == {"partition", "peer_pause"}


class _Restarts(sim.SimulationMachine):
    scenarios = sim.meshes(peers=3)
    faults = sim.faults(sim.fault.Restart)
    max_duration_ms = 2_000


def test_an_attribute_of_the_instance_may_have_the_name_of_a_fault(injected):
    class Counts(_Restarts):
        def __init__(self):
            super().__init__()
            self.restart = 0

    for seed in range(6):
        assert faults_from_elsewhere(Counts, seed, injected) == []
        if any(is_proposed for _, is_proposed in injected):
            return
    pytest.fail("the nemesis has proposed no fault")


def test_a_method_cannot_silently_take_the_place_of_a_fault_rule():
    with pytest.raises(TypeError, match="`restart` hides the rule that injects this fault"):
        type("Hides", (_Restarts,), {"restart": lambda _: None})
    assert type("Unrelated", (_Restarts,), {"partition": lambda _: 7}).partition(None) == 7
