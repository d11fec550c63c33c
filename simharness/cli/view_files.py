"""Chooses where the HTML page of a run goes, and writes the page of a failed run.

An existing file is overwritten only if it is itself a page or picture of a run.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from simharness.cli.default_paths import PICTURE_MARK, default_name
from simharness.report.html.run_page import RunPage
from simharness.report.story.run_report import RunReport
from simharness.simulator.bundle.files import check_output_file, write_file
from simharness.simulator.plugins.registry import Kinds
from simharness.support.errors import EngineAbort, RefusedError, UsageError
from simharness.support.safe_repr import printable, shown

_VIEWS: Final = Path(".simharness", "views")


def page_path(out: str | None, target: str, *extra_suffixes: str) -> Path:
    """Return the path `out`, or else the default path for the page of a scenario file or bundle.

    Raises:
        UsageError: If an unrelated file exists at the path, or the suffix is not allowed.
    """
    path = Path(out) if out else _VIEWS / f"{default_name(target)}.html"
    _check_may_overwrite(path)
    suffixes = (".html", *extra_suffixes)
    if path.suffix not in ("", *suffixes):
        rule = f"unknown suffix {shown(path.suffix)}; choose from {', '.join(suffixes)}"
        raise UsageError("--out", rule)
    return path


def write_failure_page(path: Path, record: Callable[[], RunReport], kinds: Kinds) -> str:
    """Write the page of a failed run. Return text for the user: the path, or why nothing was written.

    `record` produces the run's data, usually by running the scenario again. Errors are returned as
    text so that they do not replace the verdict of the original run.
    """
    try:
        _check_may_overwrite(path)
        write_file(path, RunPage(record(), kinds).html().encode())
    except RefusedError as error:
        return f"not written: {error.problems[0].file}: {error.problems[0].rule}"
    except EngineAbort as abort:  # a host recorded a value that cannot be serialised
        return f"not written: {abort}"
    return printable(str(path))


def _check_may_overwrite(path: Path) -> None:
    check_output_file(path, lambda data: PICTURE_MARK in data, by="simharness view")
