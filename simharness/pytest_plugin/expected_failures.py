"""Matches `xfail(raises=...)` against the exception behind a failure (ruling V28). pytest itself sees only the report."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from _pytest.skipping import evaluate_xfail_marks  # pytest has no public way to evaluate a marker

from simharness.search.failures import PropertyFailedError, exception_of


def expectation_of(item: pytest.Item | None) -> Callable[[BaseException], bool] | None:
    """Return a function that tells whether the `xfail` marker of a test expects an error; None if it has no `raises`."""
    marker = None if item is None or item.config.getoption("runxfail", default=True) else evaluate_xfail_marks(item)
    return None if item is None or marker is None or marker.raises is None else partial(_matches, item, marker.raises)


def apply_marker(item: pytest.Item, report: pytest.TestReport, error: BaseException) -> None:
    """Correct the outcome that pytest has given to a search that has failed or was refused."""
    if (expects := expectation_of(item)) is None or (marker := evaluate_xfail_marks(item)) is None:
        return
    if expects(error):
        report.outcome, report.wasxfail = "skipped", marker.reason
    elif hasattr(report, "wasxfail"):
        report.outcome = "failed"
        del report.wasxfail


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
