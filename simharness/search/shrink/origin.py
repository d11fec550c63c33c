"""An `Origin` tells the shrinker where a scenario came from, and hence how it may be changed.

Correct code must pass every scenario that its test can draw, but it may well fail others, such as a
scenario with fewer peers or a shorter run. To avoid turning a real bug into a false alarm, the
shrinker only makes the changes that the origin allows.

The *base* is the scenario that the test's strategy drew, before faults were added. A *step* is a
recorded call of a user's rule. Steps inject the scenario's commands, so a changed candidate must be
*completed*, by replaying its steps, before it can run.
"""

from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from typing import Any, NamedTuple

from msgspec import Struct

from simharness.search.shrink.plan_steps import PlanStep
from simharness.search.shrink.signature import counts_program_failures
from simharness.simulator.rng.streams import Stream
from simharness.simulator.scenario.assertions import Assertion, ReplayingAssertion
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import RefusedError

Choices = tuple[Any, ...]
"""The primitive random values from which Hypothesis builds a value. Those nearer to 0 are simpler."""


class Provenance(Struct, frozen=True, kw_only=True):
    """The stored origin of a known failure, for comparison with an edited test. A service test needs only two fields."""

    choices: str
    """The encoded choices of the base scenario."""
    base: str = ""
    """The fingerprint of the base."""
    scripted: str = ""
    """The fingerprint of the faults that the base itself contains."""
    assertions: tuple[str, ...] = ()
    """The fingerprint of each declared assertion."""
    fault_kinds: tuple[str, ...] = ()
    fault_peers: tuple[str, ...] = ()
    """The faults that the built-in rules could inject, and where."""
    durations: tuple[int | None, ...] = ()
    """`duration_ns` of the base, then `max_duration_ms` and `quiet_ms` of the property."""
    quiet_from_ns: int | None = None
    """The start of the final phase without faults, if there was one."""
    settings: tuple[tuple[str, str], ...] = ()
    """The key and the encoded choices of each setting of a service that is not at its default."""


def fingerprint(value: object) -> str:
    """Return a hash of plain data that is the same in each process."""
    return sha256(repr(value).encode()).hexdigest()[:16]


class Origin:
    """The origin of a plain scenario file, and the base class of all other origins.

    A file cannot be drawn again, so most methods here offer no candidates, and only the file's
    `[shrink]` table says what may change. `DrawnOrigin` and its subclasses override them for tests.
    """

    choices: Choices = ()
    """The choices that drew the base. Empty if the base cannot be redrawn."""
    steps: tuple[Any, ...] = ()
    """The calls of a user's rules. They give the commands of the scenario."""
    dispatches: int = 0
    """The engine dispatches that replaying the steps took. They count against the shrinker's budget."""

    @property
    def rule_steps(self) -> int:
        """How many of the steps call a rule. The others only check invariants."""
        return 0

    @property
    def drawn_settings(self) -> int:
        """How many settings of services are not at their defaults."""
        return 0

    def with_default_settings(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield candidates in which some settings are back at their defaults."""
        del scenario
        return iter(())

    def start(self, scenario: Scenario) -> Scenario:
        """Return the scenario from which shrinking starts."""
        return scenario

    def redrawn(self, scenario: Scenario, choices: Choices) -> Iterator["Candidate"]:
        """Draw the base from other choices, and yield the scenario carried over to that base."""
        del scenario, choices
        return iter(())

    def completed(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Replay the steps in a changed scenario and yield the result, or nothing if they cannot run."""
        # A file keeps its steps, if it has any, inside a replaying assertion.
        match [claim for claim in scenario.assertions if not counts_program_failures(claim)]:
            case [ReplayingAssertion() as claim]:
                try:
                    scenario = claim.rewritten(scenario)
                except RefusedError:  # a step names a peer that is gone, for example
                    return
        yield Candidate(scenario, self)

    def with_fewer_steps(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield candidates with some steps removed. The caller must complete them."""
        del scenario
        return iter(())

    def with_earlier_steps(self, scenario: Scenario) -> Iterator["Candidate"]:
        """Yield candidates with shorter pauses between steps. The caller must complete them."""
        del scenario
        return iter(())

    def shrink_values(self, scenario: Scenario, accept: Callable[["Candidate"], bool]) -> None:
        """Pass completed candidates with simpler drawn values to `accept`, which returns whether it kept them."""

    def with_last_steps_moved(
        self, scenario: Scenario, steps: Sequence[PlanStep], random: Stream | None = None
    ) -> Iterator[Scenario]:
        """Yield the scenario with only the last steps of its plan, at other times and peers. See `plan_steps.py`."""
        del scenario, steps, random
        return iter(())

    def narrower(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that hits fewer links or peers."""
        del scenario
        return iter(())

    def milder(self, scenario: Scenario) -> Iterator[Scenario]:
        """Yield the scenario with one fault that is shorter, weaker or earlier."""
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
