"""The files of pages: their default paths, and how they are written."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from simharness.cli.default_paths import PICTURE_MARK, default_name
from simharness.report.html.run_page import draw_run
from simharness.report.story.run_report import RunReport
from simharness.simulator.bundle.files import check_output_file, write_file
from simharness.simulator.plugins.registry import Kinds
from simharness.support.errors import EngineAbort, RefusedError, UsageError
from simharness.support.safe_repr import printable, shown

_VIEWS: Final = Path(".simharness", "views")


def page_path(out: str | None, target: str, *others: str) -> Path:
    """Return the path `out`, or else the default path for the page of a scenario file or bundle.

    Raises:
        UsageError: If the path holds something other than a page or a picture, or if its suffix is neither .html nor one of the
            `others`.
    """
    path = Path(out) if out else _VIEWS / f"{default_name(target)}.html"
    _check_page(path)
    suffixes = (".html", *others)
    if path.suffix not in ("", *suffixes):
        rule = f"unknown suffix {shown(path.suffix)}; choose from {', '.join(suffixes)}"
        raise UsageError("--out", rule)
    return path


def write_failure_page(path: Path, record: Callable[[], RunReport], kinds: Kinds) -> str:
    """Write the page of a failed run, which `record` returns. Return the path, or why the page was not written."""
    try:
        _check_page(path)
        write_file(path, draw_run(record(), kinds).encode())
    except RefusedError as error:
        return f"not written: {error.problems[0].file}: {error.problems[0].rule}"
    except EngineAbort as abort:  # a host recorded what no file can hold
        return f"not written: {abort}"
    return printable(str(path))


def _check_page(path: Path) -> None:
    check_output_file(path, lambda data: PICTURE_MARK in data, by="simharness view")
