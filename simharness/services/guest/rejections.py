"""Distinguish rejections from errors in the test peer.

A *rejection* is an exception that ends the test function without passing or failing it: a skip, an
xfail, `pytest.exit` or a failed `assume`. A rejected example is discarded, so whenever a rejection
and a real error occur together, the error must win.
"""

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NoReturn

from hypothesis.errors import UnsatisfiedAssumption

from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import TEST_REJECTED, Rejection
from simharness.services.guest.peer_channel import record
from simharness.support.errors import ArgumentError


class NothingToJudge(UnsatisfiedAssumption):
    """Rejects an example in which a checker has nothing to judge. Its message is the note of the checker."""


def rejection_of(error: BaseException) -> tuple[Rejection, BaseException] | None:
    """Return the cause of a rejection and the exception that carries it, or None for a real error.

    An exception group, as from `asyncio.TaskGroup`, is a rejection only if all its members are.
    """
    if isinstance(error, BaseExceptionGroup):
        members = [rejection_of(member) for member in error.exceptions]
        return members[0] if all(members) else None
    causes: dict[type, Rejection] = {
        NothingToJudge: Rejection.NOTHING_TO_JUDGE,
        UnsatisfiedAssumption: Rejection.ASSUME,
    }
    # These modules are slow to import, and a test can only raise their exceptions if it has loaded them.
    if unittest := sys.modules.get("unittest"):
        causes[unittest.SkipTest] = Rejection.SKIP
    if pytest := sys.modules.get("pytest"):
        causes[pytest.skip.Exception] = Rejection.SKIP
        causes[pytest.xfail.Exception] = Rejection.XFAIL
        causes[pytest.exit.Exception] = Rejection.EXIT
    for exception_class, cause in causes.items():
        if isinstance(error, exception_class):
            return cause, error
    return None


def refuse_check(where: str, reason: str) -> NoReturn:
    """End the search, because a check cannot work. An exception would count as a failure, or the test might catch it."""
    record(TEST_REJECTED, cause=Rejection.CANNOT_CHECK.value, where=where, reason=reason)
    while True:  # the orchestrator ends the run
        sleep(1)


@contextmanager
def refusing_mistakes() -> Iterator[None]:
    """Turn an `ArgumentError` into `refuse_check`."""
    try:
        yield
    except ArgumentError as mistake:
        refuse_check(mistake.problem.field, mistake.problem.rule)


def raise_first(outcomes: Iterable[object]) -> None:
    """Raise the most important exception among the outcomes of concurrent calls, if there is any.

    A failed `assert` comes first, because the test may catch other errors. Rejections come last.
    """
    raised = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    if raised:
        raise min(raised, key=lambda error: (rejection_of(error) is not None, not isinstance(error, AssertionError)))
