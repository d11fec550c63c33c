"""Prints the result of `simharness sweep` as text or JSON, and decides its exit code.

A sweep runs a target (a scenario or a property) with many seeds. Each run gives a row, a JSON object with
its `seed` and `outcome`, and `Totals` adds the rows up. `args` is the sweep's command line. The text
has one labelled field per line, and omits empty fields:

    violation    store.toml, 100 seeds
    outcomes     2 Fail, 98 Pass

A sweep without failures is still inconclusive if it tested too little. Both formats call `reproduce`,
which writes the scenario file of the first failure and may shrink it.
"""

import argparse
import shlex
import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from simharness.cli import formatting
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.cli.sweep_reproduction import reproduce, write_scenario
from simharness.search.coverage.goals import GoalKind
from simharness.search.coverage.ignored import ignored_counts, ignored_lines
from simharness.search.coverage.vacuity import missed_program_goals, why_inconclusive
from simharness.search.determinism.process_comparison import Comparison
from simharness.support.safe_repr import printable
from simharness.support.units import U63_MAX
from simharness.sweep.target import SweepRow, SweepTarget, Totals, describe
from simharness.sweep.task import RunId

_HEADLINES: Final = {"Diverged": "lost determinism", "Fail": "violation", "Abort": "abort"}
"""The headline for each failing outcome, worst first. "Diverged" means that two runs of a seed differ."""


class Summary(NamedTuple):
    """The result of a sweep."""

    totals: Totals
    comparison: Comparison
    """The result of repeating one run in fresh processes. It has `lines` only if they differed."""
    uncovered: list[str] | None
    """The required coverage that no run reached, or None if coverage was not checked."""
    resumed: int
    """The number of rows that came from the row file."""
    seconds: int

    @property
    def worst_failure(self) -> str | None:
        """The worst failing outcome, as a key of `_HEADLINES`, or None if nothing failed."""
        if self.comparison.lines:
            return "Diverged"
        for outcome in _HEADLINES:
            if outcome in self.totals.outcomes:
                return outcome
        return None

    @property
    def exit_code(self) -> int:
        """The exit code of the command."""
        if self.worst_failure is not None:
            return ABORTED if self.worst_failure == "Abort" else FAILED
        return INCONCLUSIVE if self.totals.is_inconclusive or self.uncovered else PASSED


def summary_as_json(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> dict[str, Any]:
    """Return the output of `--json`."""
    totals = summary.totals
    first_failing = None
    if totals.failing:
        row = totals.failing[0]
        first_failing = {**row, "replay": reproduce(args, target, row, summary.comparison).replay}
    return {
        "target": printable(target.name),
        "bugs": target.overrides.bugs,
        "options": args.option,
        **({"warnings": target.warnings} if target.warnings else {}),
        "seeds": totals.seeds,
        "runs": totals.runs,
        "resumed": summary.resumed,
        "digest": totals.digest,
        "outcomes": _json_counts(totals.outcomes),
        "verdicts": _json_counts(totals.verdicts),
        "failed": _json_counts(totals.failed),
        "faults": _json_counts(totals.faults),
        "sums": _json_counts(totals.sums),
        "maxima": _json_counts(totals.maxima),
        "counters": {case: _json_counts(counters) for case, counters in totals.counters.items()},
        "faults_without_effect": totals.faults_without_effect,
        "untested": totals.untested,
        "uncovered": summary.uncovered,
        "differs": summary.comparison.lines,
        "left_out": summary.comparison.left_out,
        "first_failing": first_failing,
    }


def _json_counts(counts: Mapping[str, int]) -> dict[str, int]:
    """Sort counts by name, and cap them to fit the JSON encoder, since a row file can hold any number."""
    return {name: min(count, U63_MAX) for name, count in sorted(counts.items())}


def _print_headline(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    """Print the overall result, together with every option and planted bug that affects its meaning."""
    totals = summary.totals
    if summary.worst_failure is not None:
        headline = _HEADLINES[summary.worst_failure]
    else:
        headline = "clean" if summary.exit_code == PASSED else "inconclusive"
    subject = [target.name, formatting.count(totals.seeds, "seed")]
    if totals.runs != totals.seeds:
        subject.append(formatting.count(totals.runs, "run"))
    subject += [*args.option, *target.warnings]
    if target.overrides.bugs:
        subject.append(f"bugs switched on: {', '.join(target.overrides.bugs)}")
    _print_field(headline, ", ".join(subject))


def print_summary(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    """Print the totals and the coverage, then the failures or else the first Inconclusive run."""
    totals = summary.totals
    _print_headline(args, target, summary)
    for label, counts in (("outcomes", totals.outcomes), ("verdicts", totals.verdicts), ("effects", totals.faults)):
        _print_field(label, _format_counts(counts))
    for label, figures in (("failed", totals.failed), ("sums", totals.sums), ("maxima", totals.maxima)):
        _print_field(label, ", ".join(f"{name}: {value}" for name, value in sorted(figures.items())))
    _print_field("digest", totals.digest)
    if summary.resumed:
        _print_field(
            "resumed", f"{summary.resumed} of these rows were in {args.out} already; remove it to run them again"
        )
    elif summary.seconds and totals.runs >= summary.seconds and not args.merge:
        _print_field("speed", f"{totals.runs // summary.seconds} runs/s")
    _print_coverage(args, target, summary)
    _print_block("differs", summary.comparison.lines)
    _print_field("left out", summary.comparison.left_out)
    if totals.failing:
        _print_failures(args, target, summary)
    elif summary.worst_failure is None and totals.undecided is not None:
        row = totals.undecided
        _print_field("undecided", f"{run_name(row)} is the first with an Inconclusive verdict, so the exit code is 3")
        for kind in dict.fromkeys(goal.subject for goal in totals.goals if goal.kind == GoalKind.REASON):
            _print_field("reason", f"{kind}: {why_inconclusive(totals.goals, kind)}")
        file = target.file_of(row)
        if file is not None:
            _print_field("look at", shlex.join(["simharness", "run", write_scenario(target, row, file)]))


def _print_coverage(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    """Print which faults and events the sweep exercised, and which it did not."""
    totals = summary.totals
    _print_counters(args, target, summary)
    for kind in totals.faults_without_effect:
        remark = (
            ". Run more seeds, or remove the fault"
            if target.requires_effect(kind)
            else "; the property does not require one"
        )
        _print_field("no effect", f"{kind} was injected and never had an effect{remark}")
    if summary.worst_failure is None:
        for line in totals.untested:
            _print_field("untested", line)
        for line in missed_program_goals(totals.goals):
            _print_field("warning", line)
    all_counters = sum(totals.counters.values(), Counter[str]())
    for line in ignored_lines(ignored_counts(all_counters)):
        _print_field("ignored", line)


def _print_counters(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    if summary.uncovered is not None:
        for case, counters in summary.totals.counters.items():
            _print_field(case or "counters", _format_counts(counters))
        for gap in summary.uncovered:
            _print_field("uncovered", gap)
        if not summary.uncovered:
            _print_field("coverage", "every required counter was reached")
    elif target.coverage_from_seeds is not None and args.seed is None:
        _print_field("coverage", f"not checked: that needs {target.coverage_from_seeds} seeds, or --fail-unreached")


def _print_failures(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    first, *others = summary.totals.failing
    for row in others:
        _print_field("also", f"{run_name(row)}: {describe(row)}")
    _print_field("first", f"{run_name(first)}: {describe(first)}")
    _print_lines(target.explain(first))
    sys.stdout.flush()  # shrinking may take long
    reproduction = reproduce(args, target, first, summary.comparison)
    _print_field("shrunk", reproduction.shrunk)
    _print_field("replay", reproduction.replay)
    _print_field("look at", reproduction.look_at)


def _print_block(label: str, lines: Iterable[str]) -> None:
    for index, line in enumerate(lines):
        _print_field(label if index == 0 else "", line)


def _print_field(label: str, text: str) -> None:
    """Print a line of the summary, unless it has no text."""
    if text:
        _print_lines([f"{label:<12} {text}"])


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        print(printable(line))


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


def run_name(row: SweepRow) -> str:
    """Return a name such as `seed 7, ring`."""
    return str(RunId(row["seed"], row["case"]))
