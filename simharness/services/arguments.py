"""The arguments of a test function cross into its peer as text. This module refuses those that cannot."""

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

_SAMPLE: Final = settings(max_examples=50, database=None, phases=[Phase.generate], verbosity=Verbosity.quiet)
"""A strategy does not tell what it can draw, so a sample stands for it. 50 values cost less than one run of a system."""


def argument_text(test: ServiceTest, name: str, value: object) -> str:
    """Return the text of an argument. For `st.data()`, this draws the seed of its values.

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
    """Try a sample of the arguments, so that a refusal comes before the search and does not depend on its seed.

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
            find(st.fixed_dictionaries(dict(strategies)), is_refused, settings=_SAMPLE, random=Random(0))  # noqa: S311  # a fixed sample
    if refusals:
        raise refusals[0]
