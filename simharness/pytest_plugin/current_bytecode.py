"""Keep a pytest session from running stale bytecode, including that of the modules which pytest rewrites."""

from pathlib import Path
from types import CodeType
from typing import Any

import pytest
from _pytest.assertion import rewrite

from simharness.support.stale_bytecode import ignore_stale_bytecode, is_stale


def install(config: pytest.Config) -> None:
    """Check each `.pyc` file before its use."""
    ignore_stale_bytecode()
    if pytest.version_tuple >= (9, 2):  # it validates its own files by a hash of the source
        return
    read_pyc = rewrite._read_pyc  # noqa: SLF001  # pytest has no hook for its cache

    def read_current_pyc(source: Path, cache: Path, *arguments: Any) -> CodeType | None:
        return None if is_stale(str(cache), str(source)) else read_pyc(source, cache, *arguments)

    patch = pytest.MonkeyPatch()
    patch.setattr(rewrite, "_read_pyc", read_current_pyc)
    config.add_cleanup(patch.undo)
