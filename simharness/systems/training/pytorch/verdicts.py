"""How a claim about a job can end other than with a Pass. A claim that holds simply returns."""

from collections.abc import Collection

from simharness.support.errors import ArgumentError


class ClaimFailedError(AssertionError):
    """The job violates the claim. The message names the step, the rank and what differs."""


class InconclusiveError(AssertionError):
    """The comparison cannot be made. The message gives the reason. The test fails, because it has shown nothing."""


class NotApplicableError(Exception):
    """The job does not promise this, as with a sampler that draws with replacement. The test is skipped."""


def check_without(without: object, names: Collection[str], argument: str) -> None:
    """Refuse a value of `without` that is not a list of these names. `argument` is its place, for the error."""
    if not isinstance(without, list | tuple | set) or any(name not in names for name in without):
        raise ArgumentError(argument, f"must be a list of these names: {', '.join(names)}")


def describe_inconclusive(reason: InconclusiveError, claim: str) -> str:
    """Return the verdict with its remedy."""
    return f'Inconclusive: {reason}\nTo do without this claim, pass `without=["{claim}"]`'
