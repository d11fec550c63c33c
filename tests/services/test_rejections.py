"""A skip or a failed `assume` ends a test without a verdict, but never hides an error."""

import asyncio
from unittest import SkipTest

import pytest
from hypothesis.errors import UnsatisfiedAssumption

from simharness.processes.shared.service_events import Rejection
from simharness.services.guest.attempts import gather_all
from simharness.services.guest.rejections import rejection_of

_REJECTIONS = [
    (UnsatisfiedAssumption(), Rejection.ASSUME),
    (SkipTest(), Rejection.SKIP),
    (pytest.skip.Exception(), Rejection.SKIP),
    (pytest.xfail.Exception(), Rejection.XFAIL),
    (pytest.exit.Exception(), Rejection.EXIT),
]


@pytest.mark.parametrize(("raised", "cause"), _REJECTIONS)
def test_a_group_is_a_rejection_unless_it_has_an_error(raised: BaseException, cause: Rejection) -> None:
    assert rejection_of(raised) == rejection_of(BaseExceptionGroup("", [raised])) == (cause, raised)
    assert rejection_of(BaseExceptionGroup("", [raised, pytest.fail.Exception()])) is None


@pytest.mark.parametrize("raised", [raised for raised, _ in _REJECTIONS])
def test_the_error_of_a_task_comes_before_a_rejection(raised: BaseException) -> None:
    async def throw(error: BaseException) -> None:
        raise error

    with pytest.raises((KeyError, type(raised))) as first:
        asyncio.run(gather_all([throw(raised), throw(KeyError())]))
    assert first.type is KeyError
