"""The interface of the plugin that defines the table `[test]`.

Without that table, all peers of a scenario start at time 0, and only its faults disturb them. With it, a *driver*
controls the run on behalf of a test function: it starts and stops peers, may inject faults of its own, and ends the run.
`duration_ns` is then a timeout. The core stores the table in `Scenario.test`, and never reads its fields.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

import msgspec

from simharness.simulator.hosts.kind import Kind, KindRegistry
from simharness.simulator.plugins.registry import driver_plugins
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.simulator.scenario.triggers import Site, Triggered
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError

if TYPE_CHECKING:  # `simharness check` does not import the engine
    from simharness.simulator.engine.engine import Engine
    from simharness.simulator.engine.execution import Limits
    from simharness.simulator.engine.records import EventRecord, Record
    from simharness.simulator.rng.streams import RedrawnRoot


class Landmarks(NamedTuple):
    """The times of a failed run that help to shorten it."""

    began_ns: int = 0
    """When the test began to allow faults."""
    shown_ns: int | None = None
    """When the violation was complete, if the test has noticed it only later."""
    leaders: tuple[tuple[int, str], ...] = ()
    """Each leader that the test has named, with the time."""


class Driver(Protocol):
    """Controls one run. `engine_for` calls `wrap` for each host kind, then `attach`."""

    scenario: Scenario
    """The scenario to run, with any faults that the driver has added."""
    root: "RedrawnRoot"
    """The source of the run's random numbers."""
    length_factor: int
    """How many times the usual number of dispatches the run may need."""

    def wrap(self, kind: Kind) -> Kind:
        """Return a kind whose hosts this driver controls."""

    def attach(self, engine: "Engine", set_latency: Callable[[int], None]) -> None:
        """Take control, before the run begins."""


class DriverKind(ABC):
    """Reads and writes the table `[test]`, and builds its drivers.

    A `complain` function takes a field and the rule that it breaks.
    """

    Table: type[msgspec.Struct]
    """The type of `Scenario.test`."""
    Site: type[Site]
    """The type of `After.site`."""
    peer: str
    """The id of the peer that runs the test function."""
    rejection_event: str
    """The event that `peer` records if the test stops without a verdict. Its fields are `cause` and `reason`."""
    rejection_notes: Mapping[str, str]
    """The note of the Inconclusive verdict for each `cause`. `{}` stands for the `reason`."""
    goal_messages: Mapping[str, str]
    """The message for each kind of goal that only driven runs have; see `search/coverage/vacuity.py`."""
    periods: Mapping[str, str]
    """For each event that begins a period of the test, what reports call that period."""

    @abstractmethod
    def peer_config(
        self, table: object, peer_id: str, kind: str, config: Mapping[str, Any], complain: Callable[[str, str], None]
    ) -> Mapping[str, Any]:
        """Return a peer's `kind_config` with the settings that the table implies. The table is not validated yet."""

    @abstractmethod
    def read(
        self, table: Mapping[str, Any], peers: Sequence[PeerDecl] | None, complain: Callable[[str, str], None]
    ) -> msgspec.Struct | None:
        """Validate the table, and return it if its fields are valid. `peers` is None if one of them is invalid."""

    @abstractmethod
    def write(self, scenario: Scenario) -> tuple[dict[str, Any], tuple[PeerDecl, ...]]:
        """Return the table and the peers as a file has them. This undoes `read` and `peer_config`."""

    @abstractmethod
    def new(self, scenario: Scenario, kinds: KindRegistry, limits: "Limits", root: "RedrawnRoot | None") -> Driver:
        """Build the driver of one run."""

    @abstractmethod
    def groups(self, scenario: Scenario) -> Mapping[str, str]:
        """Return the name of each peer's group. The test treats the peers of a group alike."""

    @abstractmethod
    def forbidden_faults(
        self, scenario: Scenario, records: Iterable["Record"], end_ns: int
    ) -> Iterable[Mutation | Triggered]:
        """Return the faults of a run that its test does not allow. Such a fault could fail correct code."""

    @abstractmethod
    def with_simpler_sites(self, scenario: Scenario) -> Iterable[Scenario]:
        """Propose variants to the shrinker in which some faults follow sites of a lower `complexity`."""

    @abstractmethod
    def landmarks(self, events: Sequence["EventRecord"]) -> Landmarks:
        """Read the events of a failed run."""

    @abstractmethod
    def with_simpler_start(
        self, scenario: Scenario, aimed: Mapping[Triggered, Mutation], landmarks: Landmarks
    ) -> Iterable[Scenario]:
        """Propose variants to the shrinker in which less happens before the last faults. The times are those of its run."""

    @abstractmethod
    def with_less_work(self, scenario: Scenario, aimed: Mapping[Triggered, Mutation], landmarks: Landmarks) -> Scenario:
        """Let the test end soon after its last fault, if the table sets its length. The times come from a similar run."""

    @abstractmethod
    def fault_sites(self, scenario: Scenario) -> tuple[Hashable, ...]:
        """Return where a scenario has its faults. Failures with one signature but other sites may be different bugs."""


@cache
def driver_kind() -> DriverKind:
    """Return the `DriverKind` of the table `[test]`. If a plugin has subclassed it, return that subclass's instance.

    Raises:
        InputError: If no plugin defines the table.
    """
    references = [plugin.driver for plugin in driver_plugins() if plugin.driver]
    if not references:
        raise InputError(file="(scenario)", field="test", rule="this installation has no plugin that runs such a table")
    return cast("DriverKind", load_reference(references[-1], field="test", installed_only=True))
