"""Render the training report as a single, self-contained HTML page.

The layout and most of the prose are in the Jinja template `page.html`. This module supplies the
template's values and helper functions. Each `_*_rows` function yields the rows of one table, whose
column headings are in the template, so the two must be changed together.

`report_schema` describes the data and defines its terms.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from string import ascii_letters, digits
from typing import Any, Final

from simharness.report.html import plotting
from simharness.report.html.templating import render, template_beside
from simharness.support.units import NS_PER_S
from simharness.systems.training.coverage import REQUIRED
from simharness.systems.training.report import charts
from simharness.systems.training.report.allowed_events import NOT_VIOLATIONS, count_occurrences
from simharness.systems.training.report.bench import MAX_UNEXPLAINED
from simharness.systems.training.report.first_failure import INVARIANTS, describe_abort, when_it_fails
from simharness.systems.training.report.report import clean_fails, coverage_line, curve_words, outcome_of
from simharness.systems.training.report.report_schema import (
    STRATEGY_NAMES,
    Cell,
    Disagreement,
    Pair,
    Report,
    ReportedRun,
)

TITLE: Final = "Correctness of data-parallel training"
_SECTION_TITLES: Final = {
    "result": "Result",
    "scenarios": "Fault scenarios",
    "sweep": "Randomized sweep",
    "bugs": "Which planted bug is found by what",
    "benchmarks": "Benchmarks",
    "claim": "What is claimed, and how it is judged",
    "invariants": "The six invariants",
    "not-violations": "Deliberately not violations",
    "findings": "Findings",
}
_INVARIANT_DESCRIPTIONS: Final = (
    "Each update is the one that a single process would have made of the union of the contributing batches.",
    "All replicas of one generation and step are equal, byte for byte.",
    "In each epoch every sample of the workers that are there contributes exactly once.",
    "Steps follow each other one by one, are applied once, and only what was committed; nothing is rolled back without need.",
    "A contribution weighs as many samples as it holds; the weights of a step add up to one.",
    "What is in a step was computed for it, by a member of the view, and had reached the hub.",
)
"""One sentence for each invariant, in the order of `INVARIANTS`."""

RELATED_ISSUES: Final = (
    ("DDP averages over ranks, whatever their batch sizes", "pytorch 37359, 31579; fairseq 494", "UNWEIGHTED_MEAN"),
    ("world size baked into the graph, wrong averages after an elastic rescale", "horovod 1955", "OLD_DIVISOR"),
    (
        "sum divided by the replicas that take part, healing ones contribute zeros",
        "torchft, manager.py",
        "UNWEIGHTED_MEAN",
    ),
    (
        "the last, partial accumulation window divided by the full one",
        "ms-swift 10084; transformers 34191, 35203; torchtune 2172",
        "PLANNED_DIVISOR",
    ),
    (
        "indices of a lost worker forgotten, samples repeated or skipped after a rescale",
        "horovod 3143, 3399, 2844; torchft 292; dlrover 591, 1553",
        "EPOCH_FROM_START",
    ),
    (
        "sampler pads with repeated samples, or drops the tail",
        "pytorch 25162, 41171",
        "PAD_SHORT_BATCH DROP_SHORT_BATCH",
    ),
    ("stale gradients at the edges of synchronous replicas", "tensorflow models 562; tensorflow 11660", "STALE_PUSH"),
    (
        "optimiser state not restored everywhere, the resumed run is another model",
        "horovod 526; Megatron-LM 6920",
        "MOMENTUM_NOT_SENT CHECKPOINT_NO_MOMENTUM",
    ),
    ("each worker chooses its own source of state", "elasticdl 1501", "REJOIN_OLD_WEIGHTS"),
    ("loss scale local to a rank, replicas drift", "pytorch 136009; WeatherGenerator 2724", "LOCAL_SCALE"),
    ("batch statistics combined with the local count", "pytorch 22192; Paddle 32464", "STATS_MEAN_OF_MEANS"),
    ("are replicas bit-identical after an all-reduce", "horovod 1927; nccl 434, 855", "RECIPROCAL"),
)
"""Bugs reported in real training frameworks, as (problem, upstream issues, matching planted bugs)."""

_SAFE_ID_CHARACTERS: Final = frozenset(ascii_letters + digits + "_-.")
_WHOLE_NUMBERS_FROM: Final = 1_000


def page(report: Report) -> str:
    """Return the report as HTML. The same report always gives the same page.

    Raises:
        InputError: If plotly is not installed.
    """
    plotting.require_plotly()
    functions = {function.__name__.strip("_"): function for function in _TEMPLATE_FUNCTIONS}
    template = template_beside(__file__)
    return render(
        template, title=TITLE, plotly_script=plotting.plotly_script(), **functions, **_template_values(report)
    )


def _template_values(report: Report) -> dict[str, Any]:
    sections = dict(_SECTION_TITLES)
    optional_content = {
        "sweep": report.sweep,
        "bugs": report.bugs,
        "benchmarks": report.bench,
        "findings": report.findings,
    }
    for name, content in optional_content.items():
        if not content:
            del sections[name]

    runs = [(pair, run) for pair in report.pairs for run in pair.runs]
    # Each strategy's first run without faults or bugs is the baseline in its charts.
    baselines: dict[str, ReportedRun] = {}
    for _, run in runs:
        if not run.windows and not run.bugs:
            baselines.setdefault(run.strategy, run)

    pairs = {pair.name: pair for pair in report.pairs}
    return {
        "report": report,
        "charts": charts,
        "parts": sections,
        "runs": runs,
        "steps": sum(len(run.steps) for _, run in runs),
        "clean": baselines,
        "judged": [step for run in report.runs for step in run.steps],
        "strategies": STRATEGY_NAMES,
        "rules": dict(zip(INVARIANTS, _INVARIANT_DESCRIPTIONS, strict=True)),
        "allowed_events": [(allowed, count_occurrences(allowed, pairs)) for allowed in NOT_VIOLATIONS],
        "known": RELATED_ISSUES,
        "silent": MAX_UNEXPLAINED,
    }


def _ident(name: str) -> str:
    """Escape a name for use in an element id, so that it is safe in HTML, URLs and JavaScript."""
    return "".join([char if char in _SAFE_ID_CHARACTERS else f"~{ord(char):x}~" for char in name])


def _run_id(pair: Pair, run: ReportedRun) -> str:
    return f"run-{_ident(pair.name)}-{run.strategy}"


def _seconds(at_ns: int, places: int = 3) -> str:
    return f"{at_ns / NS_PER_S:.{places}f} s"


def _step_rows(run: ReportedRun) -> Iterator[Sequence[object]]:
    for step in run.steps:
        yield (
            step.step,
            _seconds(step.at_ns),
            f"{step.generation}.{step.view}",
            step.epoch,
            f"{step.batch} = {'+'.join(map(str, step.counts))}",
            f"{step.ratio:.3g}",
            "yes" if step.discriminates else "",
            f"{step.loss:.4g}",
        )


def _verdict_rows(run: ReportedRun) -> Iterator[Sequence[object]]:
    return ((verdict.kind, verdict.outcome, verdict.note) for verdict in run.verdicts)


def _fault_rows(run: ReportedRun) -> Iterator[Sequence[object]]:
    return ((window.text, f"{_seconds(window.from_ns)} to {_seconds(window.until_ns)}") for window in run.windows)


def _sweep_rows(report: Report) -> Iterator[Sequence[object]]:
    for row in report.sweep:
        yield (
            row.seed,
            row.workers,
            STRATEGY_NAMES[row.strategy],
            row.policy,
            row.outcome,
            " ".join(row.failed),
            row.steps,
            row.discriminating,
            row.rollbacks,
            row.ratio_words,
            row.replay,
        )


def _bug_rows(report: Report) -> Iterator[Sequence[object]]:
    for bug in report.bugs:
        if bug.found:
            result = "found"
        elif bug.exempt:
            result = "exempt"
        else:
            result = "NOT FOUND"
        yield bug.bug, bug.variant, result, bug.by or "", bug.runs, "" if bug.size is None else bug.size


def _effect_rows(report: Report) -> Iterator[Sequence[str]]:
    """Yield the sweep's total for each required coverage counter, with a column per strategy."""
    counters = {strategy: Counter[str]() for strategy in STRATEGY_NAMES}
    for row in report.sweep:
        counters[row.strategy].update(row.counters)
    for name, required_for in REQUIRED.items():
        yield (
            name,
            *(f"{counters[strategy][name]:,}" if strategy in required_for else "" for strategy in STRATEGY_NAMES),
        )


def _invariant_rows(report: Report) -> Iterator[Sequence[object]]:
    for number, (kind, description) in enumerate(zip(INVARIANTS, _INVARIANT_DESCRIPTIONS, strict=True), 1):
        outcomes = Counter(verdict.outcome for run in report.runs for verdict in run.verdicts if verdict.kind == kind)
        yield number, outcomes["Pass"], outcomes["Fail"], outcomes["Inconclusive"], description, kind


def _by_workers(cells: Sequence[Cell]) -> tuple[list[str], list[list[str]]]:
    """Pivot benchmark results into (headings, rows): a row per layout and size, a column per worker count."""
    worker_counts = sorted(dict.fromkeys(cell.workers for cell in cells))
    has_several_sizes = len(dict.fromkeys(cell.parameters for cell in cells)) > 1
    headings = ["", "parameters", "unit"] if has_several_sizes else ["", "unit"]
    headings += [f"N = {count}" for count in worker_counts]

    table: dict[tuple[str, int, str], dict[int, str]] = {}
    for cell in cells:
        values = table.setdefault((cell.what, cell.parameters, cell.unit), {})
        values[cell.workers] = _format_number(cell.value)

    rows = []
    for (layout, parameters, unit), values in table.items():
        labels = [layout, f"{parameters:,}", unit] if has_several_sizes else [layout, unit]
        rows.append(labels + [values.get(count, "") for count in worker_counts])
    return headings, rows


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= _WHOLE_NUMBERS_FROM else f"{value:#.3g}".rstrip(".")


def _by_explanation(disagreements: Sequence[Disagreement]) -> list[list[Disagreement]]:
    """Group benchmark disagreements by layout and explanation, with the largest first in each group."""
    groups: dict[tuple[str, str], list[Disagreement]] = {}
    for disagreement in disagreements:
        groups.setdefault((disagreement.what, disagreement.explanation), []).append(disagreement)
    return [sorted(group, key=lambda disagreement: -abs(disagreement.relative)) for group in groups.values()]


_TEMPLATE_FUNCTIONS: Final = (
    describe_abort,
    clean_fails,
    curve_words,
    outcome_of,
    coverage_line,
    when_it_fails,
    _ident,
    _run_id,
    _seconds,
    _step_rows,
    _verdict_rows,
    _fault_rows,
    _sweep_rows,
    _bug_rows,
    _effect_rows,
    _invariant_rows,
    _by_workers,
    _by_explanation,
)
"""The template calls these by name, without the leading underscore. Renaming one changes `page.html` too."""
