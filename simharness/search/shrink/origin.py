"""The origin of a scenario says which other scenarios could stand in its place (ruling K11).

Correct code passes every scenario that its property draws. It may fail any other: with fewer peers, a faster link or a shorter
run. So shrinking changes only what the origin is known to allow.
"""

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any, NamedTuple

from msgspec import Struct

from simharness.search.shrink.signature import counts_program_failures
from simharness.simulator.scenario.assertions import Assertion, ReplayingAssertion
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import RefusedError

Choices = tuple[Any, ...]
"""The random choices from which a strategy builds a scenario. Numbers nearer to 0 give simpler ones."""


class Provenance(Struct, frozen=True, kw_only=True):
    """The stored origin of a known failure, for comparison with an edited test. A service test needs only `choices`."""

    choices: str
    """The encoded choices of the base scenario."""
    base: str = ""
    scripted: str = ""
    assertions: tuple[str, ...] = ()
    """The fingerprints of the base, of the base's faults, and of each declared assertion."""
    fault_kinds: tuple[str, ...] = ()
    fault_peers: tuple[str, ...] = ()
    """The faults that the built-in rules could inject, and where."""
    durations: tuple[int | None, ...] = ()
    """`duration_ns` of the base, then `max_duration_ms` and `quiet_ms` of the property."""
    quiet_from_ns: int | None = None


def fingerprint(value: object) -> str:
    """Return a hash of plain data that is the same in each process."""
    return sha256(repr(value).encode()).hexdigest()[:16]


class Origin:
    """A scenario file, which allows only what its `[shrink]` table says. Properties have subclasses that can draw again."""

    choices: Choices = ()
    steps: tuple[Any, ...] = ()
    """The calls of a user's rules. They give the commands of the scenario."""
    dispatches: int = 0
    """The work that it took to run them."""

    @property
    def rule_steps(self) -> int:
        """How many of the steps call a rule. The others only check invariants."""
        return 0

    def start(self, scenario: Scenario) -> Scenario:
        """Return the scenario from which shrinking starts."""
        return scenario

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator["Candidate"]:
        """Yield what other choices make of a scenario."""
        del scenario, choices
        return iter(())

    def completed(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield a changed scenario with the commands that the steps give in it; nothing if they cannot run there."""
        match [claim for claim in scenario.assertions if not counts_program_failures(claim)]:
            case [ReplayingAssertion() as claim]:
                try:
                    scenario = claim.rewritten(scenario)
                except RefusedError:  # a step names a peer that is gone, for example
                    return
        yield Candidate(scenario, self)

    def with_fewer_steps(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield the scenario without some steps. It is not completed yet."""
        del scenario
        return iter(())

    def with_earlier_steps(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield the scenario with steps that do not wait after the one before. It is not completed yet."""
        del scenario
        return iter(())

    def shrink_values(self, scenario: Scenario, accept: Callable[["Candidate"], bool]) -> None:
        """Offer completed candidates with simpler drawn values. Each is simpler than the last one that was accepted."""

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that is shorter, weaker or earlier, or that hits fewer links or peers."""
        del scenario
        return iter(())

    def assertions(self, scenario: Scenario) -> tuple[Assertion, ...]:
        """Return the assertions that must hold in a changed scenario. They may depend on its peers and faults."""
        return scenario.assertions

    def provenance(self, scenario: Scenario) -> Provenance | None:
        """Return what a later session needs to draw a scenario again; None if it cannot."""
        del scenario
        return None

    def with_limits(self, scenario: Scenario) -> Scenario:
        """Return the scenario with the `[shrink]` table that its file needs."""
        return scenario


class Candidate(NamedTuple):
    """A scenario with its origin."""

    scenario: Scenario
    origin: Origin
