"""Render the catalogue in `entries.py` as Markdown, for docs/systems/real_bugs.md and for `--table`.

`tests/generated_pages.py` puts the results into the page. All links are relative to
`page_directory`, the directory of the page that will contain them.
"""

import os
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, get_args

from properties.real.entries import Entry, Finding, Status

_STATUSES: Final = get_args(Status)
_EVIDENCE_FILES: Final = {"file": "scenario.toml", "script": "confirm.py", "patch": "fix.patch"}


def table_of_entries(entries: Sequence[Entry], page_directory: Path) -> str:
    """Return a table with one row per entry, which counts its findings by status."""
    rows: list[tuple[str, ...]] = []
    for entry in sorted(entries, key=lambda entry: entry.name):
        counts = Counter(finding.status for finding in entry.findings)
        findings = ", ".join(f"{counts[status]} {status}" for status in _STATUSES if counts[status])
        rows.append((f"`{entry.name}`", _system_link(entry, page_directory), findings or "none"))
    return _markdown_table(("name", "system", "findings"), rows)


def summary_of_systems(entries: Sequence[Entry], page_directory: Path) -> str:
    """Return two paragraphs that link the systems with a confirmed bug, and the other systems."""
    with_bug: list[str] = []
    without_bug: list[str] = []
    for entry in entries:
        link = _system_link(entry, page_directory)
        if any(finding.status in ("new", "known") for finding in entry.findings):
            with_bug.append(link)
        else:
            without_bug.append(link)
    return f"We found bugs in {', '.join(with_bug)}.\n\nWe found none in {', '.join(without_bug)}."


def table_of_findings(entries: Sequence[Entry], page_directory: Path) -> str:
    """Return a table with one row per finding, ordered by status and then by entry."""
    rows: list[tuple[str, ...]] = []
    for status in _STATUSES:
        for entry in sorted(entries, key=lambda entry: entry.name):
            rows += [
                _finding_row(entry, finding, page_directory) for finding in entry.findings if finding.status == status
            ]
    return _markdown_table(("status", "system", "finding", "found by", "evidence"), rows)


def _finding_row(entry: Entry, finding: Finding, page_directory: Path) -> tuple[str, ...]:
    summary = finding.summary.replace("|", r"\|")
    evidence = _evidence_links(entry, finding, page_directory)
    if finding.fixed_in:
        evidence.append(f"passes with `{finding.fixed_in[0]}`")
    status = f"[{finding.status}]({finding.link})" if finding.link else finding.status
    if finding.debatable:
        status += ", debatable"
    return status, _system_link(entry, page_directory), summary, finding.found_by or "", ", ".join(evidence)


def _evidence_links(entry: Entry, finding: Finding, page_directory: Path) -> list[str]:
    """Link a finding's report, which links the other files. Without a report, link those files."""
    report = entry.file(finding, "report.md")
    if report.exists():
        return [_link("report", report, page_directory)]
    files = {text: entry.file(finding, name) for text, name in _EVIDENCE_FILES.items()}
    return [_link(text, file, page_directory) for text, file in files.items() if file.exists()]


def _system_link(entry: Entry, page_directory: Path) -> str:
    return _link(entry.system, entry.folder / "README.md", page_directory)


def _link(text: str, file: Path, page_directory: Path) -> str:
    return f"[{text}]({os.path.relpath(file, page_directory)})"


def _markdown_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *lines = (f"| {' | '.join(row)} |" for row in (columns, *rows))
    return "\n".join([head, "|---" * len(columns) + "|", *lines])
