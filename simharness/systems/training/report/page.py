"""The report as one HTML page that needs no other file. `page.html` is its template."""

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
from simharness.systems.training.report.bench import SILENT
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
_PARTS: Final = {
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
_RULES: Final = (
    "Each update is the one that a single process would have made of the union of the contributing batches.",
    "All replicas of one generation and step are equal, byte for byte.",
    "In each epoch every sample of the workers that are there contributes exactly once.",
    "Steps follow each other one by one, are applied once, and only what was committed; nothing is rolled back without need.",
    "A contribution weighs as many samples as it holds; the weights of a step add up to one.",
    "What is in a step was computed for it, by a member of the view, and had reached the hub.",
)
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
"""Public bugs of the field: the problem, its issues, and the planted bug that corresponds to it (training design, section 27)."""
_PLAIN: Final = frozenset(ascii_letters + digits + "_-.")
_LARGE: Final = 1_000


def page(report: Report) -> str:
    """Return the page. Equal reports give an equal page.

    Raises:
        InputError: If plotly is not installed.
    """
    plotting.require_plotly()
    functions = {function.__name__.strip("_"): function for function in _FUNCTIONS}
    template = template_beside(__file__)
    return render(template, title=TITLE, plotly_script=plotting.plotly_script(), **functions, **_values(report))


def _values(report: Report) -> dict[str, Any]:
    """Return what the template shows."""
    absent = {"sweep": not report.sweep, "bugs": not report.bugs, "benchmarks": report.bench is None}
    absent["findings"] = not report.findings
    runs = [(pair, run) for pair in report.pairs for run in pair.runs]
    pairs = {pair.name: pair for pair in report.pairs}
    return {
        "report": report,
        "charts": charts,
        "parts": {name: title for name, title in _PARTS.items() if not absent.get(name)},
        "runs": runs,
        "steps": sum(len(run.steps) for _, run in runs),
        "clean": {run.strategy: run for _, run in reversed(runs) if not run.windows and not run.bugs},
        "judged": [step for run in report.runs for step in run.steps],
        "strategies": STRATEGY_NAMES,
        "rules": dict(zip(INVARIANTS, _RULES, strict=True)),
        "allowed_events": [(allowed, count_occurrences(allowed, pairs)) for allowed in NOT_VIOLATIONS],
        "known": RELATED_ISSUES,
        "silent": SILENT,
    }


def _ident(name: str) -> str:
    """Return a name as a part of an id that means the same in markup, in addresses and in scripts."""
    return "".join([sign if sign in _PLAIN else f"~{ord(sign):x}~" for sign in name])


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
        judged = row.policy, row.outcome, " ".join(row.failed), row.steps, row.discriminating, row.rollbacks
        yield row.seed, row.workers, STRATEGY_NAMES[row.strategy], *judged, row.ratio_words, row.replay


def _bug_rows(report: Report) -> Iterator[Sequence[object]]:
    for bug in report.bugs:
        result = "found" if bug.found else "exempt" if bug.exempt else "NOT FOUND"
        yield bug.bug, bug.variant, result, bug.by or "", bug.runs, "" if bug.size is None else bug.size


def _effect_rows(report: Report) -> Iterator[Sequence[str]]:
    """Yield how often the sweep has reached each required effect, by strategy."""
    counters = {strategy: Counter[str]() for strategy in STRATEGY_NAMES}
    for row in report.sweep:
        counters[row.strategy].update(row.counters)
    for name, needed in REQUIRED.items():
        yield name, *(f"{counters[strategy][name]:,}" if strategy in needed else "" for strategy in STRATEGY_NAMES)


def _invariant_rows(report: Report) -> Iterator[Sequence[object]]:
    for number, (kind, words) in enumerate(zip(INVARIANTS, _RULES, strict=True), 1):
        outcomes = [judged.outcome for run in report.runs for judged in run.verdicts if judged.kind == kind]
        yield number, *[outcomes.count(word) for word in ("Pass", "Fail", "Inconclusive")], words, kind


def _by_workers(cells: Sequence[Cell]) -> tuple[list[str], list[list[str]]]:
    """Return the head and the rows of a table of figures: a row for each layout and size, a column for each number of workers."""
    workers = sorted(dict.fromkeys(cell.workers for cell in cells))
    several = len(dict.fromkeys(cell.parameters for cell in cells)) > 1
    values = {(cell.what, cell.parameters, cell.unit, cell.workers): cell.value for cell in cells}
    rows = []
    for what, parameters, unit in dict.fromkeys((cell.what, cell.parameters, cell.unit) for cell in cells):
        size = [f"{parameters:,}"] if several else []
        figures = [values.get((what, parameters, unit, each)) for each in workers]
        rows.append([what, *size, unit, *("" if value is None else _figure(value) for value in figures)])
    return ["", *(["parameters"] if several else []), "unit", *(f"N = {each}" for each in workers)], rows


def _figure(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= _LARGE else f"{value:#.3g}".rstrip(".")


def _by_explanation(others: Sequence[Disagreement]) -> list[list[Disagreement]]:
    """Return the disagreements in groups with one explanation, in each the largest first."""
    groups: dict[tuple[str, str], list[Disagreement]] = {}
    for each in others:
        groups.setdefault((each.what, each.explanation), []).append(each)
    return [sorted(some, key=lambda each: -abs(each.relative)) for some in groups.values()]


_FUNCTIONS: Final = (
    *(describe_abort, clean_fails, curve_words, outcome_of, coverage_line, when_it_fails),
    *(_ident, _run_id, _seconds, _step_rows, _verdict_rows, _fault_rows, _sweep_rows, _bug_rows, _effect_rows),
    *(_invariant_rows, _by_workers, _by_explanation),
)
"""The functions that the template calls, by their names."""
