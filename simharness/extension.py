"""The names that extend the harness: host kinds with their own wire format, assertions, planted bugs, commands.

A test needs none of them. As in `simharness`, the imports below are the list of names, and each is imported on first use.

Example:
    >>> from simharness.extension import Plugin
    >>> SYSTEM = Plugin(kinds={"kv": "kv:SERVER"})
"""

from simharness.support import public_names as _public_names

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness.search.draws.numbers import Number as Number
    from simharness.search.draws.numbers import value_of as value_of
    from simharness.simulator.checks.checker import Checker as Checker
    from simharness.simulator.checks.checker import EvidenceRef as EvidenceRef
    from simharness.simulator.checks.checker import Handler as Handler
    from simharness.simulator.checks.checker import Payload as Payload
    from simharness.simulator.checks.checker import SnapshotView as SnapshotView
    from simharness.simulator.checks.checker import Subscription as Subscription
    from simharness.simulator.checks.checker import int_field as int_field
    from simharness.simulator.checks.checker import recorded_mutation as recorded_mutation
    from simharness.simulator.checks.checker import whole_stream as whole_stream
    from simharness.simulator.checks.templates import AssertionTemplate as AssertionTemplate
    from simharness.simulator.checks.templates import Facts as Facts
    from simharness.simulator.hosts.host import Codec as Codec
    from simharness.simulator.hosts.host import Wire as Wire
    from simharness.simulator.hosts.idle_ticks import IdleTicks as IdleTicks
    from simharness.simulator.hosts.kind import ConfigError as ConfigError
    from simharness.simulator.hosts.kind import Kind as Kind
    from simharness.simulator.hosts.kind import PeerFacts as PeerFacts
    from simharness.simulator.hosts.kind import Validated as Validated
    from simharness.simulator.plugins.plugin import Option as Option
    from simharness.simulator.plugins.plugin import Plugin as Plugin
    from simharness.simulator.plugins.plugin import Subcommand as Subcommand
    from simharness.simulator.scenario.assertions import Assertion as Assertion
    from simharness.simulator.scenario.assertions import MissedUpdate as MissedUpdate
    from simharness.simulator.scenario.assertions import Outcome as Outcome
    from simharness.simulator.scenario.assertions import SafetyAssertion as SafetyAssertion
    from simharness.simulator.scenario.links import Occupancy as Occupancy
    from simharness.simulator.scenario.scenario import MeshShape as MeshShape
    from simharness.simulator.scenario.topology import Topology as Topology
    from simharness.simulator.scenario_files.kind_config import resolve_config as resolve_config
    from simharness.stateful.conformance import HostKindConformance as HostKindConformance
    from simharness.support.errors import OperationalError as OperationalError
    from simharness.support.errors import OutsideError as OutsideError
    from simharness.support.errors import UnavailableError as UnavailableError
    from simharness.sweep.planted_bugs import PlantedBug as PlantedBug
    from simharness.sweep.target import SweepTarget as SweepTarget
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        return _public_names.import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names."""
        return __getattr__("__all__")
