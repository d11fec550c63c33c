"""Formats the summary that pytest prints at the end of a session.

The input is one `ResultRecord` per search (all the examples run for one test), and
`pytest_plugin/session_hooks.py` prints the output. By default it has only what limits the meaning of a Pass,
such as untried faults. Hit counts, statistics and the table need `-v`.

A record with `existing_test` belongs to an ordinary test that an extension has run in the simulator. There may be
thousands, so the extension sums them up. "Known" examples replay the failures of earlier sessions.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from simharness.report.coverage_text import hit_table, limit_lines, statistics
from simharness.search.options import RESUME_OPTION, Options
from simharness.search.result import ResultRecord, SearchVerdict
from simharness.support.safe_repr import counted
from simharness.support.units import NS_PER_S

_MAX_GAP_LINES: Final = 2
"""If more searches have nothing to report but untried faults, they share one line."""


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
    # The coverage of a search means little if its first failure cut it short.
    shown = [
        record for record in records if is_verbose or not (record.existing_test or _stopped_at_failure(record, options))
    ]
    paragraphs = [(record, _detail_lines(record, options, is_verbose=is_verbose)) for record in shown]
    only_gaps = [record for record, lines in paragraphs if record.not_tried and len(lines) == 1]
    shares_line = len(only_gaps) > _MAX_GAP_LINES
    for record, lines in paragraphs:
        if lines and not (shares_line and record in only_gaps):
            yield f"{record.name}: " + "\n  ".join(lines)
    if shares_line:
        names_by_gap = _names_by_text((record.name, gap) for record in only_gaps for gap in record.not_tried)
        yield f"Not tried: {'; '.join(f'{gap} (in {names})' for gap, names in names_by_gap.items())}."


def _stopped_at_failure(record: ResultRecord, options: Options) -> bool:
    if options.keep_going or (record.list_summary.is_whole_search and options.examples_after_failure > 0):
        return False
    return any(not failure.expected for failure in record.failures)


def _detail_lines(record: ResultRecord, options: Options, *, is_verbose: bool) -> list[str]:
    lines = limit_lines(record)
    if options.seconds and record.verdict is SearchVerdict.PASS:
        lines.append(f"repeat it with --sim-examples={record.examples} in place of --sim-seconds")
    if is_verbose:
        lines += _aligned(hit_table(record.hits))
        lines += statistics(record)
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
    named = (
        (record.test if record.existing_test else record.name, text) for record in records for text in record.warnings
    )
    return [f"{names}: {warning}" for warning, names in _names_by_text(named).items()]


def _names_by_text(named_texts: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return each distinct text with the list of the searches that have it."""
    names_by_text: dict[str, list[str]] = {}
    for name, text in named_texts:
        names_by_text.setdefault(text, []).append(name)
    return {text: ", ".join(dict.fromkeys(names)) for text, names in names_by_text.items()}


def table(records: Sequence[ResultRecord]) -> list[str]:
    """Return the lines of a table with a row for each search."""
    rows = [["search", "verdict", "examples", "failing", "run twice"]]
    faults = ["faults with an effect"]
    for record in records:
        examples = (
            f"{record.examples} + {record.known_examples} known" if record.known_examples else str(record.examples)
        )
        rows.append([record.name, record.verdict, examples, str(record.failing_examples), str(record.second_runs)])
        faults.append(", ".join(f"{kind} {count}" for kind, count in record.faults.items() if count) or "none")
    return [f"  {row}  {text}" for row, text in zip(_aligned(rows), faults, strict=True)]
