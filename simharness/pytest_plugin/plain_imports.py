"""Keep pytest from rewriting the assertions of this package, and of Hypothesis when we use it.

pytest rewrites every module of a distribution that has a plugin, and so ignores the bytecode that pip
has compiled. Where it cannot cache the result, as with PYTHONDONTWRITEBYTECODE or a read-only
installation, each session would compile hundreds of our modules again. Only tests gain from rewriting.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

import pytest


class _PlainFinder:
    """An import hook in front of pytest's, which finds our modules as Python itself would.

    pytest would also rewrite Hypothesis, which has a plugin too. We prevent that only after one of our
    modules has been imported, so other projects are unaffected. The two top-level modules are left to
    pytest, or a nested session would warn "Module already imported so cannot be rewritten".
    """

    def __init__(self) -> None:
        self._is_simharness_used = False

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to import a module without rewriting, or None to ask the next hook."""
        is_ours = name.startswith("simharness.")
        self._is_simharness_used |= is_ours
        if is_ours or (self._is_simharness_used and name.startswith("hypothesis.")):
            return PathFinder.find_spec(name, path, target)
        return None


def install(config: pytest.Config) -> None:
    """Import our modules without rewriting, until the end of the session."""
    finder = _PlainFinder()
    sys.meta_path.insert(0, finder)

    def uninstall() -> None:
        if finder in sys.meta_path:  # a test may have replaced the list
            sys.meta_path.remove(finder)

    config.add_cleanup(uninstall)
