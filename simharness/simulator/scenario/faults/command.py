"""`GiveCommand`, the one mutation that is workload, and the form of its values in scenario files."""

from collections.abc import Mapping
from typing import Any, Final

from simharness.simulator.scenario.fault_interfaces import Evidence
from simharness.simulator.scenario.mutations import Controls, PeerMutation

_NULL: Final = "$null"


class GiveCommand(PeerMutation, frozen=True, kw_only=True, tag="command"):
    """Give a peer a `Command`, as its user would. This is workload, not a fault.

    `key` and `argument` are JSON values without floats. TOML has no null: inside a list or a table,
    write `{"$null": True}`.

    Example:
        >>> put = sim.fault.GiveCommand(at_ns=0, peer="c", call="put", key="y", argument=[1, 2])
        >>> run = sim.simulate(replace(scenario, mutations=(put,)))
        >>> run.trace.of_kind("Stored")[0].event
        {'kind': 'Stored', 'key': 'y', 'value': [1, 2]}
    """

    peer: str
    call: str
    key: Any = None
    argument: Any = None

    is_command = True

    def __hash__(self) -> int:
        return self.at_ns  # `key` and `argument` may be lists

    def over_ns(self) -> int:
        """Return `at_ns`, because giving a command takes no time."""
        return self.at_ns

    def take_effect(self, run: Controls, /) -> None:
        """Give the command."""
        run.give_command(self.peer, self.call, self.key, self.argument)

    def count_effects(self, evidence: Evidence, /) -> int:
        """Return 0, because a command disturbs nothing."""
        del evidence
        return 0


def to_toml_value(value: Any) -> Any:
    """Convert a JSON value to its form in a scenario file, with sorted keys.

    TOML has no null, so a nested None becomes `{"$null": True}`. A top-level None is returned
    unchanged, because the file simply omits that field.
    """

    def convert_nested(item: Any) -> Any:
        return {_NULL: True} if item is None else to_toml_value(item)

    if isinstance(value, Mapping):
        return {name: convert_nested(value[name]) for name in sorted(value)}
    if isinstance(value, list | tuple):
        return [convert_nested(item) for item in value]
    return value


def from_toml_value(value: Any) -> Any:
    """Undo `to_toml_value`. The result is a deep copy."""
    if isinstance(value, dict):
        if value == {_NULL: True}:
            return None
        return {name: from_toml_value(item) for name, item in value.items()}
    if isinstance(value, list):
        return [from_toml_value(item) for item in value]
    return value
