"""Templates for the assertions of a property, such as one for each peer, for each kill, or for the quiet phase.

Assertions make them in static methods, such as `RelayQueueDepthBounded.each_relay()`. A template is used twice. During a run it
creates assertions with open windows, so that a failure shows at once. After the run, all open windows end with the run.

A *property* is a test that generates many scenarios, called *examples*. Its assertions cannot name peers
or times, because those differ between examples. A *window* is the period that an assertion covers. It is
*open* if it lasts until the end of the run, which is not known while the example is being generated.
"""

from collections.abc import Callable, Iterator
from typing import Final

from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.checked_struct import CheckedStruct
from simharness.support.units import NS_PER_MS, U63_MAX

FOREVER_NS: Final = U63_MAX
"""The end of open windows during a run."""


class Facts(CheckedStruct, frozen=True, kw_only=True):
    """The facts about a run from which an `AssertionTemplate` creates assertions.

    Example:
        >>> facts = sim.extension.Facts(scenario=scenario, end_ns=scenario.duration_ns)
        >>> facts.peers(CLIENT.kind_tag), facts.window(from_ms=200, until_ms=None)
        (('b', 'c'), (200000000, 1000000000))
    """

    scenario: Scenario
    end_ns: int = FOREVER_NS
    """The end of the run. During the run it is the largest possible time."""
    quiet_from_ns: int | None = None
    """The start of the quiet phase, when all faults have ended; None if there is none."""
    mutations: tuple[Mutation, ...] = ()

    def peers(self, kind: str | None) -> tuple[str, ...]:
        """Return the peers, or only those of one host kind."""
        return tuple(peer.id for peer in self.scenario.peers if kind in (None, peer.kind))

    def window(self, from_ms: int, until_ms: int | None) -> tuple[int, int]:
        """Return the start and the end of a window in ns. It ends with the run or earlier."""
        end_ns = self.end_ns if until_ms is None else min(until_ms * NS_PER_MS, self.end_ns)
        return min(from_ms * NS_PER_MS, end_ns), end_ns


Binder = Callable[[Facts], Iterator[Assertion]]


class AssertionTemplate(CheckedStruct, frozen=True):
    """A factory for each example's assertions, such as one per peer. `bind` takes `Facts` and yields them.

    Example:
        >>> def for_each_client(facts):
        ...     for peer in facts.peers(CLIENT.kind_tag):
        ...         yield sim.EventCount(event_kind="Stored", peer=peer, max=0)
        >>> class ClientsStoreNothing(Store):
        ...     assertions = (sim.extension.AssertionTemplate(for_each_client),)
    """

    bind: Binder

    def __call__(self, facts: Facts) -> Iterator[Assertion]:
        """Yield the assertions."""
        return self.bind(facts)
