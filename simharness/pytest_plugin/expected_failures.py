"""Matches `xfail(raises=...)` against the exception behind a failure (ruling V28). pytest itself sees only the report."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from _pytest.skipping import Xfail, evaluate_xfail_marks, xfailed_key  # pytest has no public API for these

from simharness.properties.failures import PropertyFailedError, exception_of


def expectation_of(item: pytest.Item | None) -> Callable[[BaseException], bool] | None:
    """Return a function that tells whether the `xfail` marker of a test expects an error; None if it has no `raises`."""
    marker = None if item is None or item.config.getoption("runxfail", default=True) else evaluate_xfail_marks(item)
    return None if item is None or marker is None or marker.raises is None else partial(_matches, item, marker.raises)


def apply_marker(item: pytest.Item, error: BaseException) -> None:
    """Decide whether the marker expects the failure or the refusal of a search. pytest then reports that decision."""
    if (expects := expectation_of(item)) is not None and (marker := evaluate_xfail_marks(item)) is not None:
        item.stash[xfailed_key] = (
            Xfail(marker.reason, marker.run, marker.strict, type(error)) if expects(error) else None
        )


def _matches(item: pytest.Item, raises: Any, error: BaseException) -> bool:
    if not isinstance(error, PropertyFailedError):
        return False
    names_report = PropertyFailedError in getattr(raises, "expected_exceptions", (raises,))
    raised = error if names_report else exception_of(error.failure)
    if raised is None:
        return False
    try:
        return isinstance(raised, raises) if isinstance(raises, type | tuple) else bool(raises.matches(raised))
    except Exception as problem:  # noqa: BLE001  # a user's `check` may need an attribute that has stayed in the peer
        item.add_report_section("call", "xfail", f"`raises` cannot examine the exception: {problem!r}. Use `match`")
        return False
