"""Save, load and judge a training report, and format it for the terminal.

`simharness training` builds a `Report` (see `report_schema`) and passes it here. The HTML page
reuses some of the sentences. A report has these main parts:

- *Pairs*: each fault scenario, run with ring all-reduce and with a parameter server.
- *Invisible* bugs: the loss curve of a correct ("clean") run, beside a run that weights its
  gradients wrongly. The curves may look alike, but an invariant must catch the bug.
- A *sweep* of random scenarios, a table of planted bugs, and benchmarks.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from simharness.support.errors import InputError
from simharness.support.safe_repr import text_of
from simharness.support.units import NS_PER_S
from simharness.sweep.planted_bugs import BugRow
from simharness.sweep.target import Totals
from simharness.systems.training.report.bench import check_explained
from simharness.systems.training.report.first_failure import INVARIANTS, describe_abort, when_it_fails
from simharness.systems.training.report.report_schema import (
    TAGS,
    Bench,
    Break,
    Invisible,
    Pair,
    Report,
    ReportedRun,
    TrainingRow,
    worst_outcome,
)
from simharness.systems.training.sweep import MIN_SEEDS, coverage_gaps, with_figures

if TYPE_CHECKING:
    # `crosscheck` imports numpy, and rendering a saved report must work without numpy.
    from simharness.systems.training.report.crosscheck import Check

_OUTCOME_SYMBOLS: Final = {"Pass": "+", "Fail": "X", "Inconclusive": "?"}
VERDICT_LEGEND: Final = "1 to 6: the invariants, + Pass, X Fail, ? Inconclusive, - not asked"


def normal(report: Report) -> Report:
    """Normalise a report by a round trip through JSON, which turns ints in float fields into floats.

    A fresh report then renders to the same bytes as a report that was saved and loaded again.
    """
    return msgspec.json.decode(msgspec.json.encode(report), type=Report)


def outcome_of(report: Report) -> str:
    """Return the overall outcome: Fail, Inconclusive or Pass.

    Aborted runs and undetected bugs count as failures. Gaps in the sweep's coverage are inconclusive.
    """
    runs = [*report.runs, *(comparison.clean for comparison in report.invisible)]
    outcomes = ["Fail" if run.aborted is not None else run.outcome for run in runs]
    outcomes += ["Fail" if row.failing else row.outcome for row in report.sweep]
    if not all(_update_invariant_fails(comparison.wrong) for comparison in report.invisible):
        outcomes.append("Fail")
    if any(not bug.found and not bug.exempt for bug in report.bugs):
        outcomes.append("Fail")
    if _count_seeds(report.sweep) >= MIN_SEEDS and _find_coverage_gaps(report.sweep):
        outcomes.append("Inconclusive")
    return worst_outcome(outcomes)


def _update_invariant_fails(run: ReportedRun) -> bool:
    """Return whether a run violates invariant 1, which compares each update with the exact result."""
    return any(verdict.outcome == "Fail" for verdict in run.verdicts if verdict.kind == INVARIANTS[0])


def encode(report: Report) -> bytes:
    """Return the content of `report.json`.

    Raises:
        InputError: If two figures disagree by more than 1 % and nothing explains it.
    """
    if report.bench is not None:
        check_explained(report.bench.disagreements)
    return msgspec.json.format(msgspec.json.encode(report), indent=1) + b"\n"


def decode(data: bytes, file: str) -> Report:
    """Read `report.json`.

    Raises:
        InputError: If the data is not a report, or has an unexplained benchmark difference.
    """
    try:
        report = msgspec.json.decode(data, type=Report)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InputError(file=file, field="(root)", rule=text_of(error)) from None
    if report.bench is not None:
        check_explained(report.bench.disagreements)
    return report


def verdict_symbols(run: ReportedRun) -> str:
    """Return one character per invariant, as explained in `VERDICT_LEGEND`."""
    outcomes = {verdict.kind: verdict.outcome for verdict in run.verdicts}
    return "".join(_OUTCOME_SYMBOLS.get(outcomes.get(kind, ""), "-") for kind in INVARIANTS)


def _describe_break(broken: Break) -> str:
    where = f"step {broken.step}, {broken.at_ns / NS_PER_S:.6f} s virtual, at {broken.worker}"
    return f"broke at {where}: {broken.invariant} ({broken.reference}) {broken.note}"


def failure_lines(run: ReportedRun) -> list[str]:
    """Describe a run's first violation and its abort, if it has them."""
    descriptions = []
    if run.broken is not None:
        descriptions.append(_describe_break(run.broken))
    if run.aborted is not None:
        descriptions.append(describe_abort(run.aborted))
    return descriptions


def run_lines(pairs: Sequence[Pair]) -> list[str]:
    """Return a table with a row for each run, and the details of any failure below that row."""
    width = max([len(pair.name) for pair in pairs], default=0)
    lines = [f"{'schedule':{width}}  strategy  1 to 6  steps  discriminating  rollbacks  outcome"]
    for pair in pairs:
        for run in pair.runs:
            rollbacks = run.counters.get("TrainRollback", 0)
            counts = f"{len(run.steps):5}  {run.discriminating:14}  {rollbacks:9}"
            lines.append(f"{pair.name:{width}}  {run.strategy:8}  {verdict_symbols(run)}  {counts}  {run.outcome}")
            lines += [f"{'':{width}}  {line}" for line in failure_lines(run)]
    return lines


def curve_words(invisible: Invisible) -> str:
    """Describe how much the weighting bug changes the loss, compared with a change of seed."""
    if clean_fails(invisible):
        return f"the two losses differ by at most {100 * invisible.largest_difference:.1f} %"
    moved = f"the unweighted mean moves the loss by at most {100 * invisible.largest_difference:.1f} %"
    if not invisible.others:
        return moved
    seeds = f"{len(invisible.others)} other seeds of the clean run (other samples, other orders) by up to "
    seeds += f"{100 * invisible.largest_noise:.1f} %"
    return f"{moved}, {seeds}{'' if invisible.passes_for_noise else ', which is less'}"


def clean_fails(invisible: Invisible) -> str:
    """Return a warning if even the run without the bug fails, or else an empty string."""
    if invisible.clean.outcome in ("Pass", "Inconclusive"):
        return ""
    return f"the clean run itself fails ({when_it_fails(invisible.clean)}): neither loss is the right one"


def sweep_line(rows: Sequence[TrainingRow]) -> str:
    """Return the totals of a sweep."""
    failing = [row for row in rows if row.failing]
    summary = f"{len(rows)} runs, {sum(row.steps for row in rows)} steps, {len(failing)} failing"
    return f"{summary}; first: {failing[0].replay}" if failing else f"{summary}; {coverage_line(rows)}"


def _count_seeds(rows: Sequence[TrainingRow]) -> int:
    return len({row.seed for row in rows})


def _find_coverage_gaps(rows: Sequence[TrainingRow]) -> list[str]:
    """Describe the required coverage that a sweep missed. Only meaningful with `MIN_SEEDS` or more."""
    # Convert back to the sweep's own row format, which `Totals` expects.
    plain = [with_figures(msgspec.to_builtins(row)) | {"case": {"strategy": row.strategy}} for row in rows]
    return coverage_gaps(Totals(plain))


def coverage_line(rows: Sequence[TrainingRow]) -> str:
    """Return the coverage of a sweep in words."""
    seeds = _count_seeds(rows)
    if seeds < MIN_SEEDS:
        return f"too few runs to ask for coverage: {seeds} seeds of the {MIN_SEEDS} from which on every counter is due"
    return "; ".join(_find_coverage_gaps(rows)) or "every required counter was met"


def bug_lines(bugs: Sequence[BugRow]) -> list[str]:
    """Return one line for each planted bug that was not found, and a count."""
    missed = [f"not found    {bug.bug} {bug.variant}".rstrip() for bug in bugs if not bug.found and not bug.exempt]
    return [*missed, f"found        {sum(bug.found for bug in bugs)} of {len(bugs)} planted bugs"]


def bench_lines(bench: Bench) -> list[str]:
    """Describe the largest difference between an assumed and a simulated step time, if any."""
    if not bench.disagreements:
        return []
    largest = max(bench.disagreements, key=lambda disagreement: abs(disagreement.relative))
    where = f"{largest.what}, N = {largest.workers}, {largest.parameters:,} parameters"
    first = f"{largest.one_tag} {largest.one:.2f} {largest.unit}"
    second = f"{largest.other_tag} {largest.other:.2f} {largest.unit}"
    return [f"largest disagreement: {where}: {first}, {second}: {largest.explanation}"]


def lines(report: Report) -> list[str]:
    """Return the summary of a report for a terminal."""
    output = run_lines(report.pairs)
    for comparison in report.invisible:
        words = [
            clean_fails(comparison),
            curve_words(comparison),
            f"with the unweighted mean {when_it_fails(comparison.wrong)}",
        ]
        output.append(f"loss curve   {comparison.model}: {'; '.join(filter(None, words))}")
    if report.sweep:
        output.append(f"sweep        {sweep_line(report.sweep)}")
    if report.bugs:
        output += bug_lines(report.bugs)
    if report.bench is not None:
        output += [f"benchmark    {line}" for line in bench_lines(report.bench)]
    if report.findings:
        wrong = sum(finding.confidently_wrong for finding in report.findings)
        output.append(f"findings     {len(report.findings)}, {wrong} of them misleading")
    return output


def bench_table(bench: Bench) -> list[str]:
    """Return the output of `training bench`: step times, crossovers and the largest disagreement."""
    output = [f"assumed      {bench.assumptions}"]
    for tag in TAGS:
        output += ["", tag]
        for cell in bench.cells:
            if cell.tag == tag:
                size = f"N = {cell.workers:<3} P = {cell.parameters:<10,}"
                output.append(f"  {cell.what:40} {size} {cell.value:12.4g} {cell.unit}")
    output += ["", "from how many parameters on the ring wins"]
    output += [
        f"  N = {crossover.workers:<3} assumed {crossover.assumed:,.0f}, simulated {crossover.simulated:,.0f}"
        for crossover in bench.crossovers
    ]
    return [*output, "", *bench_lines(bench)]


def check_line(check: "Check") -> str:
    """Describe one step of the comparison with PyTorch."""
    difference = f"{check.ours} differs by {check.difference:.1e}, tolerance {check.tolerance:.1e}"
    return f"{check.case}, step {check.step}: {difference}, {check.from_right:.1e} from the right answer"
