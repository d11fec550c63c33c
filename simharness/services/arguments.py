"""Encode a service test's arguments as Python source, so that they can reach the test peer.

The test function runs in another process, and its arguments travel there inside the scenario. That
works only for *plain* values, such as numbers, enums and dataclasses (see
`support/plain_values.py`). This module turns any other value into a helpful error.
"""

from collections.abc import Mapping
from contextlib import suppress
from random import Random
from typing import Any, Final

from hypothesis import Phase, Verbosity, find, settings
from hypothesis import strategies as st
from hypothesis.errors import NoSuchExample, Unsatisfiable

from simharness.search.draws._hypothesis import current_draws
from simharness.search.draws.numbers import seeds
from simharness.services.drawn_data import DrawnData
from simharness.services.system.definitions import ServiceTest
from simharness.support.errors import ArgumentError, InputError
from simharness.support.plain_values import NotPlainError, encode

_SAMPLE_SETTINGS: Final = settings(max_examples=50, database=None, phases=[Phase.generate], verbosity=Verbosity.quiet)
"""A strategy cannot list its values, so we check a sample. Drawing 50 costs less than one simulated run."""


def argument_text(test: ServiceTest, name: str, value: object) -> str:
    """Return an argument as Python source. For `st.data()`, draw a seed that stands in for its values.

    Raises:
        InputError: If the value is not plain.
    """
    if isinstance(value, st.DataObject):
        value = DrawnData(current_draws()(seeds()))
    try:
        return encode(value, test.namespace)
    except NotPlainError as error:
        rule = (
            f"cannot be passed to the test peer: {error}. Pass plain data, such as numbers, enums or dataclasses. "
            "Build clients and files inside the function"
        )
        raise ArgumentError(f"{test.function.__name__}({name})", rule) from None


def require_plain_arguments(test: ServiceTest, strategies: Mapping[str, st.SearchStrategy[Any]]) -> None:
    """Check a fixed sample of arguments, so that a bad strategy fails early and regardless of the seed.

    Raises:
        InputError: If a value of the sample is not plain.
    """
    refusals: list[InputError] = []

    def is_refused(values: Mapping[str, Any]) -> bool:
        try:
            for name, value in values.items():
                argument_text(test, name, value)
        except InputError as error:
            refusals.append(error)
            return True
        return False

    if strategies:
        with suppress(NoSuchExample, Unsatisfiable):  # the search reports a strategy that has no values
            find(st.fixed_dictionaries(dict(strategies)), is_refused, settings=_SAMPLE_SETTINGS, random=Random(0))  # noqa: S311  # a fixed sample
    if refusals:
        raise refusals[0]
