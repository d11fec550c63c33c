"""Prints the result of `simharness sweep` as text or JSON, and decides its exit code.

A sweep runs a target (a scenario or a property) with many seeds. Each run gives a row, a JSON object with
its `seed` and `outcome`, and `Totals` adds the rows up. `args` is the sweep's command line. The text
has one labelled field per line, and omits empty fields:

    violation    store.toml, 100 seeds
    outcomes     2 Fail, 98 Pass

`finish` turns the totals into the record of a search, which has the verdict and the warnings, as under pytest.
Both formats call `_reproduce`, which saves the first failure and may shrink it.
"""

import argparse
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.cli import formatting, progress
from simharness.cli.default_paths import SWEEPS, default_name
from simharness.cli.exit_codes import ABORTED, FAILED, INCONCLUSIVE, PASSED
from simharness.report.coverage_text import ignored_lines
from simharness.report.record_builder import record_of
from simharness.report.replay_commands import with_hash_seed
from simharness.report.vacuity_text import describe_missed_goals, why_inconclusive
from simharness.search.coverage.goals import GoalKind
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.options import Options
from simharness.search.result import FailureRecord, ResultRecord, SearchVerdict
from simharness.search.session_options import Session
from simharness.simulator.bundle.files import write_file
from simharness.simulator.plugins import registry
from simharness.support.safe_repr import printable
from simharness.support.units import U63_MAX
from simharness.sweep.scenario_targets import PropertyTarget
from simharness.sweep.target import RunFile, ShrinkInterrupted, SweepRow, SweepTarget, Totals, describe
from simharness.sweep.task import RunId

_HEADLINES: Final = {"Diverged": "lost determinism", "Fail": "violation", "Abort": "abort"}
"""The headline for each failing outcome, worst first. "Diverged" means that two runs of a seed differ."""
_NO_EFFECT: Final = "{} was injected and never had an effect"


class Summary(NamedTuple):
    """The result of a sweep."""

    record: ResultRecord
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
        return next((outcome for outcome in _HEADLINES if outcome in self.totals.outcomes), None)

    @property
    def exit_code(self) -> int:
        """The exit code of the command."""
        if self.record.verdict is SearchVerdict.FAIL:
            return ABORTED if self.worst_failure == "Abort" else FAILED
        return PASSED if self.record.verdict is SearchVerdict.PASS else INCONCLUSIVE


def finish(target: SweepTarget, totals: Totals, comparison: Comparison, uncovered: list[str] | None) -> ResultRecord:
    """Complete the result of a sweep after its last row, and return its record."""
    result = totals.result
    result.name = target.name
    result.notes += target.warnings
    result.determinism.why_not_compared = comparison.left_out
    if comparison.lines:
        result.plain_failures.append(FailureRecord(signature="Diverged", headline=comparison.lines[0]))
    untested = [] if result.plain_failures else [*_why_untested(target, totals), *(uncovered or ())]
    result.is_vacuous = bool(untested)
    result.is_finished = True
    session = Session(Options())
    session.test_id = target.name
    return replace(record_of(result, session), untested=untested)


def _why_untested(target: SweepTarget, totals: Totals) -> list[str]:
    reasons = describe_missed_goals(totals.goals)
    # A sweep has many examples, so it demands more than pytest does.
    reasons += [_NO_EFFECT.format(kind) for kind in totals.faults_without_effect if target.requires_effect(kind)]
    if totals.verdicts["Inconclusive"] or totals.outcomes["Inconclusive"]:
        reasons.append("a verdict is Inconclusive")
    return reasons


def summary_as_json(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> dict[str, Any]:
    """Return the output of `--json`."""
    totals = summary.totals
    first_failing = None
    if totals.failing:
        row = totals.failing[0]
        first_failing = {**row, "replay": _reproduce(args, target, row, summary.comparison)["replay"]}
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
        "untested": describe_missed_goals(totals.goals),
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
    for index, line in enumerate(summary.comparison.lines):
        _print_field("" if index else "differs", line)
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
            _print_field("look at", shlex.join(["simharness", "run", _write_scenario(target, row, file)]))


def _print_coverage(args: argparse.Namespace, target: SweepTarget, summary: Summary) -> None:
    """Print which faults and events the sweep exercised, and which it did not."""
    totals = summary.totals
    _print_counters(args, target, summary)
    for kind in totals.faults_without_effect:
        is_required = target.requires_effect(kind)
        remark = ". Run more seeds, or remove the fault" if is_required else "; the property does not require one"
        _print_field("no effect", _NO_EFFECT.format(kind) + remark)
    if summary.worst_failure is None:
        for line in describe_missed_goals(totals.goals):
            _print_field("untested", line)
    for line in summary.record.warnings:
        if line not in (*target.warnings, summary.comparison.left_out):  # these have their own places
            _print_field("warning", line)
    for line in ignored_lines(summary.record.ignored):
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
    for line in target.explain(first):
        print(printable(line))
    sys.stdout.flush()  # shrinking may take long
    for label, text in _reproduce(args, target, first, summary.comparison).items():
        _print_field(label, text)


def _print_field(label: str, text: str) -> None:
    """Print a line of the summary, unless it has no text."""
    if text:
        print(printable(f"{label:<12} {text}"))


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


def run_name(row: SweepRow) -> str:
    """Return a name such as `seed 7, ring`."""
    return str(RunId(row["seed"], row["case"]))


def _reproduce(args: argparse.Namespace, target: SweepTarget, row: SweepRow, comparison: Comparison) -> dict[str, str]:
    """Save a failing run, and shrink it if that was requested and is possible. Return the lines about it, by label."""
    file = target.file_of(row)
    if file is None:
        return {"replay": _repeat_sweep_command(args, target, row)}
    path = _write_scenario(target, row, file)
    replay = target.replay_command(row, path)
    if replay is None:  # one run of the file does not show the failure, as with nondeterminism
        return {"replay": _repeat_sweep_command(args, target, row), "look at": _inspection_commands(row, path)}

    lines = _remember(target, row, file)  # before shrinking, which Ctrl-C may end
    if comparison.lines:  # the run depends on its process, so it may not fail in ours
        note = "  # not shrunk; use `shrink` in place of `run`" if args.shrink else ""
        replay = with_hash_seed(replay, comparison.hash_seeds) + note
    elif args.shrink and (shrunk := _shrink(args, target, row)):
        limit = "" if shrunk.is_complete else "; stopped at its limit"
        lines["shrunk"] = f"from {_describe_size(file)} to {_describe_size(shrunk)}{limit}"
        replay = target.replay_command(row, _write_scenario(target, row, shrunk, "-shrunk")) or replay
        _remember(target, row, shrunk)
    return lines | {"replay": replay}


def _remember(target: SweepTarget, row: SweepRow, file: RunFile) -> dict[str, str]:
    if isinstance(target, PropertyTarget) and (known_file := target.remember(row, file)):
        return {"known": f"pytest runs it first from now on. To forget it, remove {known_file}"}
    return {}


def _repeat_sweep_command(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> str:
    """Return the sweep command that repeats a failure which no scenario file shows."""
    twice = ["--twice"] if args.twice else []
    command = target.sweep_command(row["seed"], row["case"], *twice)
    if args.shrink:
        command += "  (not shrunk: no assertion of the file shows it)"
    return command


def _describe_size(file: RunFile) -> str:
    if file.scenario is None:
        return formatting.count(file.faults, "entry", "entries")
    return formatting.describe_size(file.scenario)


def _shrink(args: argparse.Namespace, target: SweepTarget, row: SweepRow) -> RunFile | None:
    with progress.bar("shrinking", hidden=args.json) as show:
        try:
            return target.shrink(row, lambda runs: show(runs, f"{runs} runs"))
        except ShrinkInterrupted as interrupt:
            print(f"so far       {_write_scenario(target, row, interrupt.smallest, '-shrunk')}", file=sys.stderr)
            raise


def _write_scenario(target: SweepTarget, row: SweepRow, file: RunFile, suffix: str = "") -> str:
    """Write the file of a run, and return its path."""
    is_registered = registry.plugin_with("targets", target.name) or registry.plugin_with("properties", target.name)
    parts = [target.name if is_registered else default_name(target.name), str(row["seed"]), *row["case"].values()]
    path = SWEEPS.joinpath(f"{'-'.join(parts)}{suffix}.toml")
    write_file(path, file.text.encode())
    return str(path)


def _inspection_commands(row: SweepRow, path: str) -> str:
    """Return commands to inspect a failure that a single run of its file does not show."""
    if row["outcome"] == "Fail":
        return f"{shlex.join(['simharness', 'view', path])}  (the run until the assert)"
    bundle = str(Path(path).with_suffix(""))
    record = shlex.join(["simharness", "run", path, "--out", bundle])
    replay = shlex.join(["simharness", "replay", bundle])
    return f"{record}; {replay}  (which shows the first difference)"
