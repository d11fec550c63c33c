"""Render the Markdown tables of docs/systems/real_bugs.md from the catalogue in `entries.py`.

`tests/generated_pages.py` puts the tables into the page. All links are relative to
`page_directory`, the directory of the page that will contain the table.
"""

import os
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, get_args

from properties.real.entries import Entry, Finding, Status, count_lines

_STATUSES: Final = get_args(Status)
_EVIDENCE_FILES: Final = {"report": "report.md", "file": "scenario.toml", "script": "confirm.py", "patch": "fix.patch"}


def table_of_entries(entries: Sequence[Entry], page_directory: Path) -> str:
    """Return a table with one row per entry and a row of totals. Entries with a recorded search come first."""
    rows: list[tuple[str, ...]] = []
    for entry in sorted(entries, key=lambda entry: (entry.processor_seconds is None, entry.name)):
        system = _link(entry.system, entry.folder / "README.md", page_directory)
        test_lengths = ", ".join(str(count_lines(function)) for function in entry.test_functions())
        rows.append((f"`{entry.name}`", system, test_lengths, *_summary_cells([entry])))
    columns = "name", "system", "lines of test", "faults tried", "CPU time", "findings"
    return _markdown_table(columns, [*rows, ("**all**", "", "", *_summary_cells(entries))])


def table_of_blind_analyses(entries: Sequence[Entry], page_directory: Path) -> str:
    """Return a table with one row per entry that has a `BlindAnalysis`, and a row of totals."""
    columns = "lines of test", "failed attempts", "CPU time (s)", "alarms", "bugs", "harmless", "noise", "unconfirmed"
    rows: list[tuple[str, ...]] = []
    totals = [0] * len(columns)
    for entry in entries:
        blind = entry.blind
        if blind is None:
            continue
        figures = (
            entry.count_test_lines(),
            blind.failed_attempts,
            round(entry.processor_seconds or 0),
            blind.alarms,
            blind.bugs,
            blind.harmless,
            blind.noise,
            blind.unconfirmed,
        )
        totals = [total + figure for total, figure in zip(totals, figures, strict=True)]
        stack = ", ".join(part for part in (blind.framework, blind.worker) if part)
        system = _link(entry.system, entry.folder / "README.md", page_directory)
        rows.append((f"{system} ({stack})", *map(str, figures), f"{blind.trials_run} of {blind.trials_listed}"))
    rows.append(("**all**", *map(str, totals), ""))
    return _markdown_table(("application", *columns, "trials"), rows)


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
    files = {text: entry.file(finding, name) for text, name in _EVIDENCE_FILES.items()}
    evidence = [_link(text, file, page_directory) for text, file in files.items() if file.exists()]
    if finding.fixed_in:
        evidence.append(f"fixed in `{finding.fixed_in[0]}`")
    status = f"[{finding.status}]({finding.link})" if finding.link else finding.status
    if finding.debatable:
        status += ", debatable"
    return status, entry.system, summary, finding.found_by or "", ", ".join(evidence)


def _summary_cells(entries: Sequence[Entry]) -> tuple[str, str, str]:
    """Return the cells "faults tried", "CPU time" and "findings", summed over `entries`. Unrecorded figures stay blank."""
    tried = sum(entry.faults_tried or 0 for entry in entries)
    listed = sum(entry.faults_listed or 0 for entry in entries)
    seconds = sum(entry.processor_seconds or 0 for entry in entries)
    counts = Counter(finding.status for entry in entries for finding in entry.findings)
    findings = ", ".join(f"{counts[status]} {status}" for status in _STATUSES if counts[status])
    faults = f"{tried} of {listed}" if listed else ""
    cpu_time = f"{seconds:.0f} s" if seconds else ""
    return faults, cpu_time, findings or "none"


def _link(text: str, file: Path, page_directory: Path) -> str:
    return f"[{text}]({os.path.relpath(file, page_directory)})"


def _markdown_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *lines = (f"| {' | '.join(row)} |" for row in (columns, *rows))
    return "\n".join([head, "|---" * len(columns) + "|", *lines])
