"""Property tests with Hypothesis: state machines, scenario spaces, and the conformance suite for host kinds.

`api` lists the public names. They are imported on first use, because runs and pages need modules of this folder without Hypothesis.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import Any


def __getattr__(name: str) -> Any:
    """Return a public name."""
    if name.startswith("_") or find_spec(f"{__name__}.{name}"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.api"), name)
