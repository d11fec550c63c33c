"""Prints how the verdicts change from one run of `simharness watch` to the next.

A verdict is the outcome of one assertion: Pass, Fail or Inconclusive. Runs report each verdict as a
JSON object with its `kind`, `parameters` and `outcome`. We reduce those to a mapping from a label to
an outcome, and print the differences, as in `linearizable: Fail -> Pass`.

A run that was aborted or could not start is not used for the next comparison. So after a typo is
fixed, the output shows what has changed since the last complete run.
"""

import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from simharness.simulator.checks.claims import default_claim
from simharness.support import canonical_json
from simharness.support.safe_repr import printable

Verdicts = Mapping[str, str]
"""The outcome of each assertion, in declared order."""
_ABORT: Final = "engine"
"""The name of the only verdict of an aborted run."""
_WORST_FIRST: Final = ("Fail", "Inconclusive", "Pass")
_SUBJECTS: Final = ("peer", "relay", "name", "message_kind", "event_kind")
"""The parameters that tell assertions of one kind apart."""


class RunResult(NamedTuple):
    """The verdicts of one run, and its output or the reason why it has no verdicts."""

    verdicts: Verdicts
    message: str = ""


class WatchReport(NamedTuple):
    """The output of one run."""

    changed: tuple[str, ...]
    """The files that were changed; none for the first run."""
    verdicts: Verdicts
    new: list[str]
    """A line for each verdict that differs from the previous run."""
    message: str
    target: str
    """The target of the command, or the name of one of its saved failures."""


class Reporter:
    """Prints how verdicts change. Call `begin` per edit, then `announce` and `report` per run."""

    def __init__(self, *, is_json: bool) -> None:
        self._is_json = is_json
        self._changed: tuple[str, ...] = ()
        self._baselines: dict[str, Verdicts] = {}
        """For each run name, the verdicts of its last completed run, with which the next is compared."""

    def begin(self, changed: tuple[str, ...]) -> None:
        """Name the edited files that trigger the next runs."""
        self._changed = changed
        if changed and not self._is_json:
            print(f"changed      {', '.join(changed)}")

    def announce(self, name: str) -> None:
        """Say that a run is starting."""
        if not self._is_json:
            print(f"running      {printable(name)}", flush=True)

    def report(self, name: str, result: RunResult) -> None:
        """Print how a result differs from the last complete run of the same name."""
        could_run = bool(result.verdicts) or not result.message
        if could_run and name in self._baselines:
            new = changes(self._baselines[name], result.verdicts)
        else:
            new = [f"{assertion}: {outcome}" for assertion, outcome in result.verdicts.items()]
        if could_run and _ABORT not in result.verdicts:
            self._baselines[name] = result.verdicts
        print_report = _print_json if self._is_json else _print_text
        print_report(WatchReport(self._changed, result.verdicts, new, result.message, name))


def _print_text(report: WatchReport) -> None:
    for line in report.new:
        print(f"  {line}")
    if not report.new and not report.message:
        print("  no verdict changed")
    if report.verdicts:
        print(f"verdicts     {count_outcomes(report.verdicts)}")
    if report.message:
        print(report.message)
    sys.stdout.flush()


def _print_json(report: WatchReport) -> None:
    print(canonical_json.compact(report._asdict()).decode(), flush=True)


def verdicts_of_run(report: Mapping[str, Any]) -> Verdicts:
    """Return the verdicts of one run from the report of `simharness run --json`."""
    if "error" in report:
        return {_ABORT: f"aborted: {report['error']['rule']}"}  # the full text is in the report
    outcomes = {}
    for verdict in report["verdicts"]:
        subject = ", ".join(f"{name}={value}" for name, value in verdict["parameters"].items() if name in _SUBJECTS)
        claim = default_claim(verdict["parameters"]) or f"{verdict['kind']}({subject})"
        outcomes[f"{verdict['name']} {claim}"] = verdict["outcome"]
    return outcomes


def verdicts_of_property(rows: Iterable[Mapping[str, Any]]) -> Verdicts:
    """Return the verdicts of a property from its rows: for each kind, the worst outcome of any example."""
    worst: dict[str, str] = {}
    for row in rows:
        kind = default_claim(row.get("parameters", {})) or row["kind"]
        outcome = row["outcome"]
        worst[kind] = min(outcome, worst.get(kind, outcome), key=_WORST_FIRST.index)
    return worst


def changes(before: Verdicts, after: Verdicts) -> list[str]:
    """Return one line for every verdict that is new, gone or different."""
    lines = []
    for assertion, outcome in after.items():
        if assertion not in before:
            lines.append(f"{assertion}: new, {outcome}")
        elif before[assertion] != outcome:
            lines.append(f"{assertion}: {before[assertion]} -> {outcome}")
    for assertion, outcome in before.items():
        if assertion not in after:
            lines.append(f"{assertion}: gone, was {outcome}")
    return lines


def count_outcomes(verdicts: Verdicts) -> str:
    """Summarise the outcomes, worst first, as in `1 Fail, 2 Pass`."""
    if not verdicts:
        return "no verdict"
    counts = Counter(verdicts.values())
    order = dict.fromkeys([*_WORST_FIRST, *counts])  # any other outcome, such as an abort, comes last
    return ", ".join(f"{counts[outcome]} {outcome}" for outcome in order if counts[outcome])
