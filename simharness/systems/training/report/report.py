"""The report as data and on a terminal: a line a schedule and strategy, and for a run that failed when it broke."""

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
    Disagreement,
    Invisible,
    Pair,
    Report,
    ReportedRun,
    TrainingRow,
)
from simharness.systems.training.sweep import MIN_SEEDS, coverage_gaps, with_figures

if TYPE_CHECKING:
    from simharness.systems.training.report.crosscheck import Check  # which needs numpy: a report is rendered without

_SIGNS: Final = {"Pass": "+", "Fail": "X", "Inconclusive": "?"}


def normal(report: Report) -> Report:
    """Return a report with the numbers that a reader of its JSON gets: whole figures are floats too.

    From there on page and document are the same bytes, however often they are read and written.
    """
    return msgspec.json.decode(msgspec.json.encode(report), type=Report)


def outcome_of(report: Report) -> str:
    """Return the worst that a report shows: of its runs, of its sweep and what that lacks, of its planted bugs.

    A run that was stopped counts as one that failed, and so does a wrong weighting that invariant 1 does not see.
    """
    runs = [*report.runs, *(each.clean for each in report.invisible)]
    outcomes = ["Fail" if run.aborted is not None else run.outcome for run in runs]
    outcomes += ["Fail" if row.failing else row.outcome for row in report.sweep]
    outcomes += ["Fail" for each in report.invisible if not _seen(each.wrong)]
    outcomes += ["Fail" for bug in report.bugs if not bug.found and not bug.exempt]
    outcomes += ["Inconclusive" for _ in _uncovered(report.sweep) or ()]
    return next(word for word in ("Fail", "Inconclusive", "Pass") if word in outcomes or word == "Pass")


def _seen(run: ReportedRun) -> bool:
    """Tell whether invariant 1 fails in a run."""
    return any(judged.outcome == "Fail" for judged in run.verdicts if judged.kind == INVARIANTS[0])


def encode(report: Report) -> bytes:
    """Return `report.json`.

    Raises:
        InputError: If two figures disagree by more than 1 % and nothing explains it.
    """
    if report.bench is not None:
        check_explained(report.bench.disagreements)
    return msgspec.json.format(msgspec.json.encode(report), indent=1) + b"\n"


def decode(data: bytes, file: str) -> Report:
    """Read `report.json`.

    Raises:
        InputError: If it is none, or one that must not be built.
    """
    try:
        report = msgspec.json.decode(data, type=Report)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InputError(file=file, field="(root)", rule=text_of(error)) from None
    if report.bench is not None:
        check_explained(report.bench.disagreements)
    return report


def marks(run: ReportedRun) -> str:
    """Return the six verdicts as six signs: + Pass, X Fail, ? Inconclusive."""
    outcomes = {judged.kind: judged.outcome for judged in run.verdicts}
    return "".join(_SIGNS.get(outcomes.get(kind, ""), "-") for kind in INVARIANTS)


def broke(broken: Break) -> str:
    """Say when a run broke."""
    return (
        f"broke at step {broken.step}, {broken.at_ns / NS_PER_S:.6f} s virtual, at {broken.worker}: {broken.invariant} "
        f"({broken.reference}) {broken.note}"
    )


def ends(run: ReportedRun) -> list[str]:
    """Say when a run broke, and what stopped it; nothing of one that did neither."""
    sentences = [] if run.broken is None else [broke(run.broken)]
    return sentences if run.aborted is None else [*sentences, describe_abort(run.aborted)]


MARKS: Final = "1 to 6: the invariants, + Pass, X Fail, ? Inconclusive, - not asked"


def run_lines(pairs: Sequence[Pair]) -> list[str]:
    """Return the table of schedules, each failing run followed by when it broke, and one that was stopped by what stopped it."""
    width = max([len(pair.name) for pair in pairs], default=0)
    lines = [f"{'schedule':{width}}  strategy  1 to 6  steps  discriminating  rollbacks  outcome"]
    for pair in pairs:
        for run in pair.runs:
            rolled = run.counters.get("TrainRollback", 0)
            lines.append(
                f"{pair.name:{width}}  {run.strategy:8}  {marks(run)}  {len(run.steps):5}  {run.discriminating:14}  {rolled:9}  "
                f"{run.outcome}"
            )
            lines += [f"{'':{width}}  {words}" for words in ends(run)]
    return lines


def curve_words(invisible: Invisible) -> str:
    """Say how far the wrong weighting moves a loss curve, and how far another seed does; of two wrong curves how they differ."""
    if clean_fails(invisible):
        return f"the two losses differ by at most {100 * invisible.largest_difference:.1f} %"
    moved = f"the unweighted mean moves the loss by at most {100 * invisible.largest_difference:.1f} %"
    if not invisible.others:
        return moved
    seeds = f"{len(invisible.others)} other seeds of the clean run (other samples, other orders) by up to "
    seeds += f"{100 * invisible.largest_noise:.1f} %"
    return f"{moved}, {seeds}{'' if invisible.passes_for_noise else ', which is less'}"


def clean_fails(invisible: Invisible) -> str:
    """Say that the clean run itself fails; empty if it does not."""
    if invisible.clean.outcome in ("Pass", "Inconclusive"):
        return ""
    return f"the clean run itself fails ({when_it_fails(invisible.clean)}): neither loss is the right one"


def sweep_line(rows: Sequence[TrainingRow]) -> str:
    """Return the totals of a sweep."""
    failing = [row for row in rows if row.failing]
    summary = f"{len(rows)} runs, {sum(row.steps for row in rows)} steps, {len(failing)} failing"
    return f"{summary}; first: {failing[0].replay}" if failing else f"{summary}; {coverage_line(rows)}"


def _uncovered(rows: Sequence[TrainingRow]) -> list[str] | None:
    """Return the gaps in the coverage of a sweep; None if it has too few seeds to require coverage."""
    if len({row.seed for row in rows}) < MIN_SEEDS:
        return None
    plain = [with_figures(msgspec.to_builtins(row)) | {"case": {"strategy": row.strategy}} for row in rows]
    return coverage_gaps(Totals(plain))


def coverage_line(rows: Sequence[TrainingRow]) -> str:
    """Return the coverage of a sweep in words."""
    gaps = _uncovered(rows)
    if gaps is None:
        seeds = len({row.seed for row in rows})
        return f"too few runs to ask for coverage: {seeds} seeds of the {MIN_SEEDS} from which on every counter is due"
    return "; ".join(gaps) or "every required counter was met"


def bug_lines(bugs: Sequence[BugRow]) -> list[str]:
    """Return one line for each planted bug that was not found, and a count."""
    missed = [f"not found    {bug.bug} {bug.variant}".rstrip() for bug in bugs if not bug.found and not bug.exempt]
    return [*missed, f"found        {sum(bug.found for bug in bugs)} of {len(bugs)} planted bugs"]


def largest(bench: Bench) -> Disagreement | None:
    """Return the largest disagreement between an assumed and a simulated figure."""
    return max(bench.disagreements, key=lambda each: abs(each.relative), default=None)


def bench_lines(bench: Bench) -> list[str]:
    """Return the largest disagreement."""
    most = largest(bench)
    if most is None:
        return []
    words = (
        f"largest disagreement: {most.what}, N = {most.workers}, {most.parameters:,} parameters: {most.one_tag} {most.one:.2f} "
        f"{most.unit}, {most.other_tag} {most.other:.2f} {most.unit}: {most.explanation}"
    )
    return [words]


def lines(report: Report) -> list[str]:
    """Return the summary of a report for a terminal."""
    output = run_lines(report.pairs)
    for each in report.invisible:
        words = [clean_fails(each), curve_words(each), f"with the unweighted mean {when_it_fails(each.wrong)}"]
        output.append(f"loss curve   {each.model}: {'; '.join(filter(None, words))}")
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
    """Return every figure of a benchmark, a table for each tag, then where they disagree."""
    output = [f"assumed      {bench.assumptions}"]
    for tag in TAGS:
        output += ["", tag]
        output += [
            f"  {cell.what:40} N = {cell.workers:<3} P = {cell.parameters:<10,} {cell.value:12.4g} {cell.unit}"
            for cell in bench.cells
            if cell.tag == tag
        ]
    output += ["", "from how many parameters on the ring wins"]
    output += [
        f"  N = {cross.workers:<3} assumed {cross.assumed:,.0f}, simulated {cross.simulated:,.0f}"
        for cross in bench.crossovers
    ]
    return [*output, "", *bench_lines(bench)]


def check_line(check: "Check") -> str:
    """Return one step of the cross-check in words."""
    return (
        f"{check.case}, step {check.step}: {check.ours} differs by {check.difference:.1e}, tolerance {check.tolerance:.1e}, "
        f"{check.from_right:.1e} from the right answer"
    )
