"""Measures the coverage of programs if that of this process is measured, by `coverage run` or pytest-cov."""

import shutil
import sys
from pathlib import Path
from typing import Any


def _config() -> Any:
    """Return the settings of the measurement in this process, or None."""
    module = sys.modules.get("coverage")
    measured = module.Coverage.current() if module else None
    return None if measured is None else measured.config


def is_measuring() -> bool:
    """Return whether the coverage of this process is measured."""
    return _config() is not None


def collect_coverage(directory: Path) -> None:
    """Move the data files of a program to that of this process. A program may not write there itself."""
    for path in sorted(directory.iterdir()):
        target = Path(_config().data_file).with_name(path.name)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, target)


def coverage_settings(directory: Path, suffix: str) -> dict[str, Any] | None:
    """Return the arguments for `coverage.Coverage` in the process of a program. None if nothing is measured here.

    Each process writes its own data file to `directory`, with a name that ends in `suffix`. `coverage combine` adds them up;
    pytest-cov does so itself.
    """
    config = _config()
    if config is None:
        return None
    return {
        "data_file": str(directory / Path(config.data_file).name),
        "data_suffix": suffix,
        "config_file": str(Path(config.config_file).absolute()) if config.config_file else False,
        "branch": config.branch,
        "source": [str(Path(name).absolute()) if Path(name).is_dir() else name for name in config.source or ()] or None,
    }
