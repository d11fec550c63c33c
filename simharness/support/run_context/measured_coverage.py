"""Adds the lines that peers have run to the data of `coverage run` or pytest-cov in this process.

`processes/guest/line_recorder.py` records them.
The project's settings, such as `source` and `omit`, are applied here, by `coverage` itself.
"""

import re
import sys
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from types import SimpleNamespace
from typing import Any, Final

from simharness.support.run_context.coverage_arc import Arc

_INSTALLED: Final = re.compile(r"(?:site|dist)-packages/(\w+)")
_COLLECTING: Final[ContextVar[tuple[tuple[str, ...] | None, list[Arc]] | None]] = ContextVar(
    "simharness_arcs", default=None
)


@contextmanager
def collected(packages: tuple[str, ...] | None) -> Iterator[list[Arc]]:
    """Keep the arcs of a block for a later `store`, which may be in another process. `packages` is its `measured_packages`."""
    arcs: list[Arc] = []
    token = _COLLECTING.set((packages, arcs))
    try:
        yield arcs
    finally:
        _COLLECTING.reset(token)


def _measurement() -> Any:
    """Return the running `coverage.Coverage`, or None."""
    module = sys.modules.get("coverage")
    return module.Coverage.current() if module else None


def measured_packages() -> tuple[str, ...] | None:
    """Return the installed packages that peers must record besides the project's files. None if nothing is measured."""
    if (collecting := _COLLECTING.get()) is not None:
        return collecting[0]
    if (measurement := _measurement()) is None:
        return None
    options = ("source", "source_pkgs", "source_dirs", "run_include")
    names = [name for option in options for name in getattr(measurement.config, option, None) or ()]
    # Each is the name of a module, a path or a pattern.
    packages = [match[1] if (match := _INSTALLED.search(name)) else name.partition(".")[0] for name in names]
    return tuple(sorted({package for package in packages if package.isidentifier()}))


def store(arcs: Iterable[Arc]) -> None:
    """Add arcs to the data of this process. So they need no file of their own, and get the context of the running test."""
    if (collecting := _COLLECTING.get()) is not None:
        collecting[1].extend(arcs)
        return
    by_file: dict[tuple[str, str], list[tuple[int, int]]] = {}
    for arc in arcs:
        by_file.setdefault((arc.file, arc.module), []).append((arc.start, arc.end))
    if not by_file or (measurement := _measurement()) is None:
        return
    # `coverage` has no public way to ask whether it measures a file, or under which name. Its `get_data` is public, but
    # ends a measurement: it warns of each module that has not been imported yet.
    data, decide, name_of = measurement._data, measurement._should_trace, measurement._file_mapper  # noqa: SLF001  # see above
    for (file, module), steps in by_file.items():
        decision = decide(file, SimpleNamespace(f_globals={"__name__": module}))
        if not decision.trace or decision.file_tracer is not None:  # a plugin would need the frames
            continue
        name = name_of(decision.source_filename)
        if measurement.config.branch:
            data.add_arcs({name: steps})
        else:
            data.add_lines({name: [end for _, end in steps if end > 0]})


@cache
def warn_of_unmeasured(peer: str, program: str) -> None:
    """Say once that a Python process of a peer is not measured."""
    text = f"coverage does not measure {program} in {peer}: it is another Python, or runs with -S. Use {sys.executable}"
    # `warn` would raise under `-W error`, and so end a run that passes without coverage.
    warnings.showwarning(UserWarning(text), UserWarning, "simharness", 0)
