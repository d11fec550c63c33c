"""Deterministic simulation of distributed protocols, driven by Hypothesis.

`import simharness as sim` gives every name of `simharness.api` and `simharness.properties.api`. They are imported when one of them
is used, so that the command line starts fast.
"""

from importlib import import_module

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from typing import Any

    from simharness.api import *  # noqa: F403  # for type checkers only
    from simharness.properties.api import *  # noqa: F403  # for type checkers only

_MODULES = ("simharness.api", "simharness.properties.api")


def __getattr__(name: str) -> "Any":
    """Return a name of the public API."""
    if name == "__all__":
        return __dir__()
    if not name.startswith("_"):
        for module in map(import_module, _MODULES):
            if name in module.__all__:
                globals()[name] = value = getattr(module, name)  # hosts use names such as `sim.Send` for each message
                return value
    raise AttributeError(f"module 'simharness' has no attribute {name!r}")


def __dir__() -> list[str]:
    """Return the names of the public API."""
    return sorted({name for module in _MODULES for name in import_module(module).__all__})
