"""Measures which lines of a program run."""

from collections.abc import Callable
from typing import Any


def measure(settings: dict[str, Any]) -> Callable[[], None]:
    """Start to measure coverage. Return a function that stores the data."""
    import coverage  # noqa: PLC0415  # optional, and slow to import

    measured = coverage.Coverage(**settings)
    measured.start()

    def store() -> None:
        measured.stop()
        measured.save()

    return store
