"""A new fault cannot be left half defined."""

import inspect

import pytest

import simharness as sim
from simharness.simulator.hosts.kind import describe_invalid_kind
from simharness.simulator.scenario import mutations
from simharness.simulator.scenario.mutations import MUTATION_TYPES, BaseMutation, HostFault, kinds_in


def test_each_class_is_in_the_union_or_is_a_family() -> None:
    classes = [cls for _, cls in inspect.getmembers(mutations, inspect.isclass) if issubclass(cls, BaseMutation)]
    covered = {base for cls in MUTATION_TYPES for base in cls.__mro__}
    assert [cls for cls in classes if cls not in covered] == []


def test_each_class_has_its_own_kind() -> None:
    assert len({cls.kind for cls in MUTATION_TYPES}) == len(MUTATION_TYPES)


@pytest.mark.parametrize("cls", MUTATION_TYPES)
def test_a_class_knows_its_targets_and_its_end(cls: type) -> None:
    assert [name for name, member in inspect.getmembers(cls) if getattr(member, "__isabstractmethod__", False)] == []


@pytest.mark.parametrize("cls", MUTATION_TYPES)
def test_a_class_is_public(cls: type) -> None:
    assert getattr(sim.fault, cls.__name__) is cls


def test_a_family_stands_for_its_members() -> None:
    assert kinds_in(sim.fault.DnsDelay, HostFault) == ("dns_delay", "stall", "dns_failure")


def test_accepts_refuses_a_string() -> None:
    class NamesAString(sim.extension.Kind):
        accepts = ("peer_slow",)

        def new(self, context):
            raise NotImplementedError

    assert "list classes such as `sim.fault.PeerSlow`" in describe_invalid_kind(NamesAString())
