"""Formats the summary that pytest prints at the end of a session.

The input is one `ResultRecord` per search (all the examples run for one test), and
`session_hooks.py` prints the output. Anything that limits the meaning of a Pass, such as untried
faults, is shown by default. Statistics and the table need `-v`.

A record with `existing_test` belongs to an ordinary test that an extension has run in the simulator. There may be
thousands, so the extension sums them up. "Known" examples replay the failures of earlier sessions.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from simharness.search.options import RESUME_OPTION, Options
from simharness.search.result_record import ResultRecord, SearchVerdict
from simharness.support.safe_repr import counted, without_controls
from simharness.support.units import NS_PER_S

_MIN_WIDTH: Final = 100
_WIDTH_BESIDE_NAME: Final = 84
"""The width of the other columns. In a narrower table, rich cuts off the ends of words."""


def totals(records: Sequence[ResultRecord], options: Options) -> list[str]:
    """Return the last two lines: the verdicts and examples of all searches, and the options that repeat them."""
    verdicts = Counter(record.verdict for record in records)
    line = ", ".join(f"{verdicts[verdict]} {verdict}" for verdict in SearchVerdict if verdicts[verdict])
    line += f" in {counted(sum(record.examples for record in records), 'example')}"
    if known := sum(record.known_examples for record in records):
        line += f", plus {known} for known failures"
    if seconds := sum(record.virtual_ns for record in records) // NS_PER_S:
        line += f" ({seconds} s of virtual time)"

    # Searches can differ in their options, because a known failure brings its own seed.
    command_lines = list(dict.fromkeys(" ".join(record.options) for record in records))
    command_line = command_lines[0] if len(command_lines) == 1 else " ".join(options.words())
    # With a fixed seed, only the search of a known failure can have resumed, and that has another seed.
    may_resume = options.seed == options.random_seed or options.repeats_resumed
    has_resumed = may_resume and any(RESUME_OPTION in record.options for record in records)
    if len(command_lines) > 1 and has_resumed:
        command_line += f" {RESUME_OPTION}"
    if options.plugin_words and any(record.existing_test for record in records):
        command_line = f"{options.plugin_words[0]} {command_line}"
    return [line, command_line]


def details(records: Sequence[ResultRecord], options: Options, *, is_verbose: bool) -> Iterator[str]:
    """Yield a paragraph for each search that has more to report than its verdict."""
    for record in records:
        # The coverage of a search means little if its first failure cut it short.
        if not is_verbose and (record.existing_test or _stopped_at_failure(record, options)):
            continue
        if lines := _detail_lines(record, options, is_verbose=is_verbose):
            yield f"{record.name}: " + "\n  ".join(lines)


def _stopped_at_failure(record: ResultRecord, options: Options) -> bool:
    if options.keep_going or (record.list_summary.is_whole_search and options.examples_after_failure > 0):
        return False
    return any(not failure.expected for failure in record.failures)


def _detail_lines(record: ResultRecord, options: Options, *, is_verbose: bool) -> list[str]:
    lines = record.scope()
    if options.seconds and record.verdict is SearchVerdict.PASS:
        lines.append(f"repeat it with --sim-examples={record.examples} in place of --sim-seconds")
    if is_verbose:
        lines += _aligned(record.hits.table())
        lines += record.statistics()
        lines += record.list_summary.verbose_lines
    if record.page and (is_verbose or record.list_summary.has_untried or record.failures):
        lines.append(f"look at: {record.page}")
    return lines


def _aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table whose first column has names, and whose other columns have numbers."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join([name.ljust(widths[0]), *map(str.rjust, numbers, widths[1:])]) for name, *numbers in rows]


def warnings(records: Sequence[ResultRecord]) -> list[str]:
    """Return each distinct warning, prefixed with the names of the searches it applies to."""
    names_by_warning: dict[str, list[str]] = {}
    for record in records:
        name = record.test if record.existing_test else record.name
        for warning in record.warnings:
            names_by_warning.setdefault(warning, []).append(name)
    return [f"{', '.join(dict.fromkeys(names))}: {warning}" for warning, names in names_by_warning.items()]


def table(records: Sequence[ResultRecord], *, width: int, colour: bool) -> str:
    """Return a table with a row for each search."""
    grid = Table(box=box.SIMPLE)
    for heading in ("search", "verdict"):
        grid.add_column(heading, no_wrap=True)
    for heading in ("examples", "failing", "run twice"):
        grid.add_column(heading, justify="right", no_wrap=True)
    grid.add_column("faults with an effect", min_width=24)
    for record in records:
        examples = str(record.examples)
        if record.known_examples:
            examples += f" + {record.known_examples} known"
        faults = ", ".join(f"{kind} {count}" for kind, count in record.faults.items() if count)
        grid.add_row(
            Text(without_controls(record.name)),  # rich would take a parameter in brackets for markup
            record.verdict,
            examples,
            str(record.failing_examples),
            str(record.second_runs),
            faults or "none",
            style="red" if record.failures else None,
        )
    width = max(width, _MIN_WIDTH, *(len(record.name) + _WIDTH_BESIDE_NAME for record in records))
    console = Console(width=width, force_terminal=colour, no_color=not colour, highlight=False)
    with console.capture() as capture:
        console.print(grid)
    # A narrow terminal would wrap the padding.
    return "".join(f"{line.rstrip()}\n" for line in capture.get().splitlines())
