"""Look up the class of a fault by its kind: a name of the core, a name of a plugin, or a user's `module:Class`."""

from collections.abc import Mapping
from functools import cache
from typing import Final

from simharness.simulator.plugins.registry import plugin_with, plugins
from simharness.simulator.scenario.faults import disks, network, peers, relays
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.mutations import LOADED_CLASSES, Mutation, Recovery
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError

_CORE_CLASSES: Final[tuple[type[Mutation], ...]] = (
    *(network.Partition, network.Heal, network.LatencySpike, network.LossBurst, network.RelayBuffer),
    *(peers.PeerKill, peers.PeerResurrect, peers.WorkerExit),
    *(relays.RelayKill, relays.RelayBoot, relays.RelayCapacityChange, relays.RelayPeerConnDown),
    *(peers.PeerPause, peers.PeerSlow, peers.ProcessExit, peers.ProcessSignal, peers.ClockOffset, peers.ClockDrift),
    *(network.DuplicateBurst, network.BandwidthDrop, network.OneWayCut, peers.Restart),
    *(disks.DiskCrash, disks.DiskFull, disks.DiskSyncFailure, network.MessageLoss, network.MessageDelay),
    disks.DiskCorruption,
)
CORE_FAULTS: Final[Mapping[str, type[Mutation]]] = {cls.kind: cls for cls in _CORE_CLASSES}
"""The faults and repairs of the core. Searches draw kinds in this order, so reordering them changes what a seed finds."""
ENDS: Final = frozenset(kind for kind, cls in CORE_FAULTS.items() if issubclass(cls, Recovery))
"""The kinds of mutations that only repair other faults, such as `heal`."""


def named_faults() -> dict[str, type[Mutation]]:
    """Return the faults and repairs of the core and of all plugins, by kind. This imports the plugins' classes."""
    classes = list(CORE_FAULTS.values())
    for plugin in plugins().values():
        for cls in map(fault_class, plugin.faults):
            kinds = [listed.kind for listed in classes]
            classes.insert(kinds.index(cls.listed_after) + 1 if cls.listed_after in kinds else len(kinds), cls)
    return {cls.kind: cls for cls in classes}


def fault_class(kind: str) -> type[Mutation]:
    """Return the class of a kind that exists.

    Raises:
        InputError: If it is unknown or cannot be imported.
    """
    cls = find_fault_class(kind)
    if cls is None:
        raise InputError(file="(scenario)", field="kind", rule=f"unknown mutation kind {kind!r}")
    return cls


def find_fault_class(kind: str) -> type[Mutation] | None:
    """Return the class of a fault, a repair or a command, or None if the name is unknown. This may import a user's code.

    Raises:
        InputError: If the class cannot be imported, or is not a fault class of that name.
    """
    if kind in CORE_FAULTS:
        return CORE_FAULTS[kind]
    if kind == GiveCommand.kind:
        return GiveCommand
    if ":" in kind:
        return LOADED_CLASSES.get(kind) or _load_class(kind, kind, installed_only=False)
    return _class_of_plugin(kind)


def is_fault_kind(name: str) -> bool:
    """Tell whether a name, such as that of a counter, is the kind of a fault or a repair. This imports no user's code."""
    if ":" in name:
        return name in LOADED_CLASSES
    return name in CORE_FAULTS or _class_of_plugin(name) is not None


@cache  # a search asks for each draw
def _class_of_plugin(kind: str) -> type[Mutation] | None:
    plugin = plugin_with("faults", kind)
    if plugin is None:
        return None
    reference = plugin.faults[kind]
    cls = _load_class(reference, kind, installed_only=True)
    if cls.kind != kind:
        raise InputError(file=reference, field=f"fault {kind}", rule=f'{reference} must have tag="{kind}"')
    LOADED_CLASSES[kind] = cls
    return cls


def _load_class(reference: str, kind: str, *, installed_only: bool) -> type[Mutation]:
    cls = load_reference(reference, field=f"fault {kind}", installed_only=installed_only)
    if not (isinstance(cls, type) and issubclass(cls, Mutation)):
        rule = f"{reference} is not a fault class; derive it from a base class of `sim.fault`, such as `NodeFault`"
        raise InputError(file=reference, field=f"fault {kind}", rule=rule)
    return cls
