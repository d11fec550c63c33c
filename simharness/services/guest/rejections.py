"""Tells the exceptions with which a test function stops without a verdict from its errors. It runs in the peer of the test."""

import sys
from collections.abc import Iterable

from hypothesis.errors import UnsatisfiedAssumption

from simharness.simulator.process_formats.service_test import Rejection


class NothingToJudge(UnsatisfiedAssumption):
    """Rejects an example in which a checker has nothing to judge. Its message is the note of the checker."""


def rejection_of(error: BaseException) -> tuple[Rejection, BaseException] | None:
    """Return why an exception stops the test without a verdict, and the exception that says so; None if it is an error.

    A group, as from `asyncio.TaskGroup`, is an error if one of its members is.
    """
    if isinstance(error, BaseExceptionGroup):
        members = [rejection_of(member) for member in error.exceptions]
        return members[0] if all(members) else None
    causes: dict[type, Rejection] = {
        NothingToJudge: Rejection.NOTHING_TO_JUDGE,
        UnsatisfiedAssumption: Rejection.ASSUME,
    }
    # These modules are slow to import, and a test that uses one has done so.
    if unittest := sys.modules.get("unittest"):
        causes[unittest.SkipTest] = Rejection.SKIP
    if pytest := sys.modules.get("pytest"):
        causes[pytest.skip.Exception] = Rejection.SKIP
        causes[pytest.xfail.Exception] = Rejection.XFAIL
        causes[pytest.exit.Exception] = Rejection.EXIT
    return next(((cause, error) for kind, cause in causes.items() if isinstance(error, kind)), None)


def raise_first(outcomes: Iterable[object]) -> None:
    """Raise the first error among the outcomes of concurrent calls.

    A failed `assert` comes first, because the test may catch the other errors. A skip or an `assume` comes last.
    """
    raised = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    if raised:
        raise min(raised, key=lambda error: (rejection_of(error) is not None, not isinstance(error, AssertionError)))
