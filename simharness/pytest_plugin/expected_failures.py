"""Makes `xfail(raises=...)` match the exception behind a simulated failure.

A failing example makes the search raise `PropertyFailedError`, so pytest alone would never match
`raises=KeyError`. The search uses `expectation_of` to continue past expected failures, and
`session_hooks.py` calls `apply_marker` afterwards to correct the outcome of the test.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from _pytest.skipping import evaluate_xfail_marks  # pytest has no public way to evaluate a marker

from simharness.report.failure_text import PropertyFailedError
from simharness.search.failures import exception_of


def expectation_of(item: pytest.Item | None) -> Callable[[BaseException], bool] | None:
    """Return a predicate for the errors that a test expects, or None without an active `xfail(raises=...)`."""
    if item is None or item.config.getoption("runxfail", default=True):
        return None
    marker = evaluate_xfail_marks(item)
    if marker is None or marker.raises is None:
        return None
    return partial(_matches, item, marker.raises)


def apply_marker(item: pytest.Item, report: pytest.TestReport, error: BaseException) -> None:
    """Mark `report` as xfailed or failed, depending on whether the marker's `raises` matches `error`."""
    is_expected = expectation_of(item)
    if is_expected is None:
        return
    marker = evaluate_xfail_marks(item)
    if marker is None:
        return
    if is_expected(error):
        # pytest represents an xfail as a skip with this attribute.
        report.outcome = "skipped"
        report.wasxfail = marker.reason
    elif hasattr(report, "wasxfail"):
        report.outcome = "failed"
        del report.wasxfail


def _matches(item: pytest.Item, raises: Any, error: BaseException) -> bool:
    """Match `error` against `raises`: a class, a tuple of classes, or a matcher like `pytest.RaisesExc`."""
    if not isinstance(error, PropertyFailedError):
        return False
    expects_wrapper = PropertyFailedError in getattr(raises, "expected_exceptions", (raises,))
    raised = error if expects_wrapper else exception_of(error.failure)
    if raised is None:
        return False
    try:
        if isinstance(raises, type | tuple):
            return isinstance(raised, raises)
        return bool(raises.matches(raised))
    except Exception as problem:  # noqa: BLE001  # `check` may read an attribute that was not copied from the peer
        item.add_report_section("call", "xfail", f"`raises` cannot examine the exception: {problem!r}. Use `match`")
        return False
