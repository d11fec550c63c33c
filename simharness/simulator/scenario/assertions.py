"""Assertions, which are a scenario's claims about a run, and their verdicts (§10.1, §10.2).

An `Assertion` holds only parameters, so it can be saved in a scenario file and shared by many runs.
For each run it creates a checker, which reads the run's records and decides the `Verdict`. The
built-in assertions are in `simulator/checks/`. Several methods here guide *shrinking*, the search
for a smaller scenario that fails in the same way.

Scenarios and checkers are annotated as `Any`, because their modules import this one.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from types import FunctionType
from typing import Any, ClassVar, Literal

import msgspec

from simharness.support.checked import checked
from simharness.support.checked_struct import CheckedStruct
from simharness.support.own_package import is_own_module


class Assertion(CheckedStruct, frozen=True, kw_only=True, tag_field="kind"):
    """A claim about a run that is judged event by event, so it can be decided before the run ends.

    The fields are its parameters: integers, strings, booleans and tuples of strings. The first
    paragraph of the docstring is the claim that a failure shows, with the value in place of each
    `parameter`. The tag is its name in scenario files: a name that a plug-in registers, or
    `module:Class`.

    Example:
        >>> class Writes(sim.extension.Assertion, frozen=True, tag="example:Writes"):
        ...     '''`peer` stores a value.'''
        ...
        ...     peer: str
        ...
        ...     def checker(self, scenario):
        ...         count = sim.EventCount(event_kind="Stored", peer=self.peer, min=1)
        ...         return count.checker(scenario)  # or a subclass of sim.extension.Checker
        >>> run = sim.simulate(replace(scenario, assertions=(Writes("a"), Writes("b"))))
        >>> [verdict.outcome for verdict in run.verdicts]
        ['Pass', 'Fail']
    """

    explains_itself: ClassVar[bool] = False
    """Whether a Fail's note is the whole explanation: a headline, then details.

    Reports show it instead of records.
    """
    is_guard: ClassVar[bool] = False
    """Whether it only checks that a saved scenario still fits the code. Its Pass is hidden if there are other verdicts.

    :meta private:
    """

    def __init_subclass__(cls) -> None:
        """Check the arguments of the static methods and class methods that make templates, such as `each_peer`."""
        super().__init_subclass__()
        for name, member in list(cls.__dict__.items()):
            is_new = not name.startswith("_") and not hasattr(Assertion, name)
            if is_new and isinstance(member, staticmethod | classmethod) and isinstance(member.__func__, FunctionType):
                setattr(cls, name, type(member)(checked(member.__func__)))

    def checker(self, scenario: Any) -> Any:
        """Return a new `Checker` for one run of the `Scenario`.

        It holds all state, because runs share an assertion.
        """
        raise NotImplementedError(f"the assertion {type(self).__qualname__} has no method `checker`")

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Yield a (field, error message) pair for each mistake that the loader's generic checks cannot find.

        Args:
            values: The valid parameters of the entry.
            complete: Whether these are all its parameters. If not, the loader has reported the others.
        """
        del values, complete
        return iter(())

    def why_it_cannot_fail(self) -> str:
        """Return why no run can violate the claim with these parameters, or an empty string.

        A property refuses such an assertion. If a file or a template has one, its Pass becomes Inconclusive.
        By default this finds a window that ends before it starts.
        """
        start_ns = getattr(self, "window_start_ns", None)
        end_ns = getattr(self, "window_end_ns", None)
        if start_ns is not None and end_ns is not None and start_ns > end_ns:
            return "its window ends before it starts"
        return ""

    @property
    def is_safety(self) -> bool:
        """Whether a failure in a prefix of a run is a failure of the run, so that the run may end there."""
        return False

    def may_read(self, event_kind: str) -> bool:
        """Tell whether the checker may read `MessageSent` or `Delivered`, which a run records only on request.

        A user's assertion may read both, unless it overrides this method to make runs faster.
        """
        del event_kind
        return not is_own_module(type(self).__module__)

    def code_references(self) -> tuple[str, ...]:
        """Return the `module:name` of any code that the checker imports. That code must lie outside a bundle."""
        return ()

    def identifying_parameters(self, host_ids: Container[str]) -> dict[str, Any]:
        """Return the parameters that distinguish this claim from others of its class, in any scenario.

        Shrinking keeps them, and some example must decide each such claim. By default they are the
        strings that name no peer or relay, because ids, times and bounds change with the scenario.
        """
        values = msgspec.structs.asdict(self)
        return {name: value for name, value in values.items() if isinstance(value, str) and value not in host_ids}

    def presumed_peer(self) -> str | None:
        """Return the peer whose faults shrinking must keep, because correct code fails the assertion without them."""
        return None


class SafetyAssertion(Assertion, frozen=True, kw_only=True):
    """An assertion that correct code passes at every moment.

    If a run is cut short, the verdict is Pass or Inconclusive.

    An example and its shrunk file can therefore end soon after a failure. Most built-in assertions are
    safety assertions.

    Example:
        >>> class NeverWrites(sim.extension.SafetyAssertion, frozen=True, tag="example:NeverWrites"):
        ...     '''No peer stores a value.'''
        ...
        ...     def checker(self, scenario):
        ...         return sim.EventCount(event_kind="Stored", max=0).checker(scenario)
        >>> sim.simulate(replace(scenario, assertions=(NeverWrites(),))).verdicts[0].outcome
        'Fail'
    """

    @property
    def is_safety(self) -> bool:
        """True."""
        return True


class ReplayingAssertion(Assertion, frozen=True, kw_only=True):
    """An assertion that is judged by rerunning the scenario with test code, as `rules_hold` does.

    The test code, such as a property's rules, injects some of the scenario's mutations itself.
    """

    def injects(self, mutation: Any) -> bool:
        """Tell whether the code injects this mutation. Removing it from the scenario then has no effect."""
        raise NotImplementedError

    def replayed(self, scenario: Any) -> Any:
        """Run the code under the faults of a `Scenario`, and return its steps and its error."""
        raise NotImplementedError

    def rewritten(self, scenario: Any) -> Any:
        """Return a changed `Scenario` with the mutations that the code injects now, up to its failure."""
        raise NotImplementedError


Outcome = Literal["Pass", "Fail", "Inconclusive"]
"""A check's verdict: `"Pass"`, `"Fail"`, or `"Inconclusive"` if the run did not test its claim.

Example:
    >>> without_commands = replace(scenario, mutations=())
    >>> sim.simulate(without_commands).verdicts[0].outcome
    'Inconclusive'
"""


class Evidence(msgspec.Struct, frozen=True):
    """The record that supports a verdict: `events.ndjson:<0-based line>` or `snapshots/<host>/<seq>.json`."""

    virtual_time_ns: int
    event_or_snapshot_ref: str

    @property
    def event_number(self) -> int | None:
        """The line in `events.ndjson`, or None for a snapshot or the whole stream."""
        _, _, number = self.event_or_snapshot_ref.partition(":")
        return int(number) if number else None


class MissedUpdate(CheckedStruct, frozen=True):
    """Says that a check has failed because the peer `observer` never learned the truth about the peer `subject`.

    A checker sets it as `Checker.missed_update`. The report then begins at the last fault or repair of
    either peer or of the network, and shows the first messages between them.

    Example:
        >>> def on_passed(self, at_ns):  # `b` still follows the old leader `a`
        ...     self.missed_update = sim.extension.MissedUpdate(observer="b", subject="a")
        ...     self.conclude("Fail", sim.extension.whole_stream(at_ns))
    """

    observer: str
    subject: str
    since_ns: int | None = None
    """When the observer recorded its wrong belief. None if it has recorded nothing about the subject."""


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one assertion in one run: its `Outcome`, and the records that support it (§10.2).

    Example:
        >>> read_only = sim.EventCount(event_kind="Stored", max=0)
        >>> (verdict,) = sim.simulate(replace(scenario, assertions=(read_only,))).verdicts
        >>> verdict.kind, verdict.outcome, verdict.failed_at_ns // MS
        ('event_count', 'Fail', 1)
    """

    name: str
    kind: str
    parameters: dict[str, Any]
    outcome: Outcome
    evidence: tuple[Evidence, ...] = ()
    note: str | msgspec.UnsetType = msgspec.UNSET
    """An explanation that the cited records do not give; absent if there is none."""
    failing: Evidence | None = None
    """The record that violated the claim: the first or last in `evidence`. None unless the verdict is Fail."""
    broken_rule: str = ""
    """The rule that failed, if the assertion checks several."""
    missed_update: MissedUpdate | None = None
    """Set if the failure is that one peer never learned the truth about another."""

    @property
    def failed_at_ns(self) -> int:
        """The time of the failure. The verdict must be Fail."""
        assert self.failing is not None
        return self.failing.virtual_time_ns

    def evidence_near_failure(self, limit: int) -> tuple[Evidence, ...]:
        """Return at most `limit` evidence records, including the failing one."""
        if self.evidence and self.evidence[0] == self.failing:
            return self.evidence[:limit]
        return self.evidence[-limit:]

    def as_json(self) -> dict[str, Any]:
        """Return the verdict as a bundle stores it (§10.2). That form lacks the fields that only reports use."""
        table: dict[str, Any] = msgspec.to_builtins(self)
        del table["failing"], table["broken_rule"], table["missed_update"]
        return table


def worst_outcome(verdicts: Iterable[Verdict]) -> Outcome:
    """Return the overall outcome of a run. Fail outranks Inconclusive, which outranks Pass."""
    outcomes = {verdict.outcome for verdict in verdicts}
    if "Fail" in outcomes:
        return "Fail"
    return "Inconclusive" if "Inconclusive" in outcomes else "Pass"
