"""A new fault cannot be left half defined."""

import inspect

import pytest

import simharness as sim
from simharness.simulator.hosts.kind import describe_invalid_kind
from simharness.simulator.plugins.fault_classes import CORE_FAULTS, ENDS
from simharness.simulator.scenario.mutations import LOADED_CLASSES
from tests.faults import MUTATION_TYPES


def test_each_class_of_ours_has_a_name_or_is_a_step() -> None:
    classes = [cls for cls in LOADED_CLASSES.values() if cls.__module__.startswith("simharness.")]
    assert [cls for cls in classes if cls.is_recorded and cls not in MUTATION_TYPES] == []


def test_each_class_has_its_own_kind() -> None:
    assert len({cls.kind for cls in MUTATION_TYPES}) == len(MUTATION_TYPES)


@pytest.mark.parametrize("cls", MUTATION_TYPES)
def test_a_class_leaves_no_question_open(cls: type) -> None:
    assert [name for name, member in inspect.getmembers(cls) if getattr(member, "__isabstractmethod__", False)] == []


@pytest.mark.parametrize("cls", MUTATION_TYPES)
def test_a_class_is_public(cls: type) -> None:
    assert getattr(sim.fault, cls.__name__) is cls


def test_accepts_refuses_a_string() -> None:
    class NamesAString(sim.extension.Kind):
        def new(self, context):
            raise NotImplementedError

    kind = NamesAString()
    kind.accepts = ("peer_slow",)
    assert "list classes such as `sim.fault.PeerSlow`" in describe_invalid_kind(kind)


def test_each_fault_of_the_core_lists_its_symptoms() -> None:
    """The default is none, so a fault that forgets them would fail correct services."""
    assert {kind for kind, cls in CORE_FAULTS.items() if not cls.symptoms} == ENDS


def test_killing_only_a_child_is_not_a_crash() -> None:
    assert sim.fault.ProcessExit(peer="a").is_crash()
    assert not sim.fault.ProcessExit(peer="a", only_child=True).is_crash()
