"""The faults that users write, and how a bundle with such a fault is read without its class.

Checks depend on when each fault is over, and must give the same verdict for a bundle as for its run. So all these
faults have one form: they hit the peer in `peer`, and are over after `duration_ns`, or at once without that field.
`scenario_files/custom_faults.py` refuses a class that deviates.
"""

import re
from collections.abc import Mapping
from typing import Any, ClassVar, Final, Self

import msgspec

from simharness.simulator.scenario.fault_interfaces import Evidence, Source
from simharness.simulator.scenario.mutations import (
    LOADED_CLASSES,
    Controls,
    Mutation,
    PeerMutation,
    as_table,
)

FAULT_APPLIED: Final = "FaultApplied"
"""A user's `apply` has returned, and did not return False. `fault`, `peer` and `due_ns` are its kind, target and `at_ns`."""


class CustomFault(PeerMutation, frozen=True, kw_only=True):
    """The family of the faults that users write."""

    peer: str

    plan_weight = 12  # a test that names its own fault wants to see it
    strike_event = FAULT_APPLIED
    must_have_effect: ClassVar[bool] = True
    """Whether a search is vacuous if no fault of the class has had an effect."""

    def over_ns(self) -> int:
        """Return the end of `duration_ns`, or `at_ns` if the class has no such field."""
        return self.at_ns + (getattr(self, "duration_ns", None) or 0)

    def with_duration(self, duration_ns: int, /) -> Self:
        """Return a copy with this duration, if the class has the field."""
        return msgspec.structs.replace(self, duration_ns=duration_ns) if "duration_ns" in self.sources() else self

    @classmethod
    def sources(cls) -> Mapping[str, Source]:
        """Return `drawn_from`. A field `duration_ns` follows the test's option, as in our faults."""
        if "duration_ns" in cls.__struct_fields__:
            return {**cls.drawn_from, "duration_ns": "duration_ms"}
        return cls.drawn_from

    def applied_event(self) -> dict[str, Any]:
        """Return the event that says that this fault has changed something. Readers compare it whole to find the fault."""
        return {"kind": FAULT_APPLIED, "fault": self.kind, "peer": self.peer, "due_ns": self.at_ns}

    def count_effects(self, evidence: Evidence, /) -> int:
        """Return 1 if the fault has changed something."""
        event = self.applied_event()
        return int(any(record.event == event for record in evidence.events))

    def describe(self) -> str:
        """Return the words of the class's name, and its own fields, as in `evict cache: entries 2`."""
        class_name = self.kind.rpartition(":")[2]
        words = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|_", " ", class_name).lower()
        table = as_table(self)
        fields = [f"{name} {table[name]}" for name in table if name not in ("at_ns", "kind", "peer", "duration_ns")]
        return f"{words}: {', '.join(fields)}" if fields else words


def has_effect(result: object) -> bool:
    """Interpret what `apply` has returned.

    Raises:
        TypeError: For anything but a bool or None. A coroutine, for example, means that the body has not run.
    """
    if result is not None and not isinstance(result, bool):
        raise TypeError(f"`apply` must return None, True or False, not {type(result).__name__}")
    return result is not False


class NodeFault(CustomFault, frozen=True, kw_only=True):
    """The base class of your own faults for hosts that derive from `sim.Node`. The host kind lists them in `accepts`.

    A subclass declares its fields, lists their values in `drawn_from`, and defines `apply`. A field is an int, a str, a
    bool or a `Literal`. A field `duration_ns` is drawn from the option `duration_ms`, and says when the fault is over.

    Example:
        >>> class Forget(sim.fault.NodeFault, frozen=True):
        ...     entries: int
        ...     drawn_from = {"entries": range(1, 4)}  # the mildest value first
        ...
        ...     def apply(self, node):
        ...         del node.log[-self.entries :]
        >>> class Logger(sim.Node):
        ...     def on_start(self):
        ...         self.log = [1, 2, 3]
        >>> LOGGER = sim.JsonKind("example:LOGGER", Logger)
        >>> LOGGER.accepts += (Forget,)
        >>> show(LOGGER, Forget(at_ns=100 * MS, peer="a", entries=2))
        100 ms, a: {'kind': 'FaultApplied', 'fault': 'example:Forget', 'peer': 'a', 'due_ns': 100000000}
    """

    follows_events = True

    def apply(self, node: Any) -> bool | None:
        """Change the node. Return False if there was nothing to change.

        It runs as a handler of the node, so it may use the disk, send messages and set timers. It waits while the
        peer is paused, and is lost if the peer is down.
        """
        raise NotImplementedError

    def take_effect(self, run: Controls, /) -> None:
        """Pass the fault to the peer's node, which calls `apply`."""
        run.notify(self.peer, self)


class UnloadedFault(CustomFault, frozen=True, kw_only=True, tag=False):
    """A user's fault in a bundle, whose class this process has not imported. It can be read, but not applied."""

    kind: str  # type: ignore[misc]  # a field in place of the tag
    duration_ns: int | None = None
    parameters: dict[str, Any] = {}

    def __hash__(self) -> int:
        return self.at_ns  # `parameters` is a dictionary


def read_mutation(table: Mapping[str, Any]) -> Mutation:
    """Undo `as_table`. This never imports code, so a class that is not loaded yet gives an `UnloadedFault`.

    Raises:
        ValueError: If the table is not a valid mutation.
    """
    fault_class = LOADED_CLASSES.get(str(table.get("kind")))
    if fault_class is not None:
        return msgspec.convert(table, fault_class)
    common = {name: table[name] for name in ("at_ns", "kind", "peer", "duration_ns") if name in table}
    parameters = {name: value for name, value in table.items() if name not in common}
    return msgspec.convert({**common, "parameters": parameters}, UnloadedFault)
