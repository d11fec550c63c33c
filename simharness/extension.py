"""The names that extend the harness: host kinds with their own wire format, assertions, planted bugs, commands.

A test needs none of them. As in `simharness`, the imports below are the list of names, and each is imported on first use.

Example:
    >>> from simharness.extension import Plugin
    >>> SYSTEM = Plugin(kinds={"kv": "kv:SERVER"})
"""

from simharness.model import public_names as _public_names

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness.checks.checker import Checker as Checker
    from simharness.checks.checker import EvidenceRef as EvidenceRef
    from simharness.checks.checker import Handler as Handler
    from simharness.checks.checker import Payload as Payload
    from simharness.checks.checker import SnapshotView as SnapshotView
    from simharness.checks.checker import Subscription as Subscription
    from simharness.checks.checker import int_field as int_field
    from simharness.checks.checker import recorded_mutation as recorded_mutation
    from simharness.checks.checker import whole_stream as whole_stream
    from simharness.checks.templates import Facts as Facts
    from simharness.checks.templates import Template as Template
    from simharness.draws.numbers import Number as Number
    from simharness.draws.numbers import value_of as value_of
    from simharness.model.assertions import Assertion as Assertion
    from simharness.model.assertions import Outcome as Outcome
    from simharness.model.assertions import SafetyAssertion as SafetyAssertion
    from simharness.model.errors import OperationalError as OperationalError
    from simharness.model.errors import OutsideError as OutsideError
    from simharness.model.errors import UnavailableError as UnavailableError
    from simharness.model.host import Codec as Codec
    from simharness.model.host import Wire as Wire
    from simharness.model.idle_ticks import IdleTicks as IdleTicks
    from simharness.model.kind import ConfigError as ConfigError
    from simharness.model.kind import Kind as Kind
    from simharness.model.kind import PeerFacts as PeerFacts
    from simharness.model.kind import Validated as Validated
    from simharness.model.links import Occupancy as Occupancy
    from simharness.model.plugin import Option as Option
    from simharness.model.plugin import Plugin as Plugin
    from simharness.model.plugin import Subcommand as Subcommand
    from simharness.model.scenario import MeshShape as MeshShape
    from simharness.model.topology import Topology as Topology
    from simharness.properties.conformance import HostKindConformance as HostKindConformance
    from simharness.scenario.kind_config import resolve_config as resolve_config
    from simharness.sweep.planted_bugs import PlantedBug as PlantedBug
    from simharness.sweep.target import SweepTarget as SweepTarget
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        return _public_names.import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names."""
        return __getattr__("__all__")
