"""Track which trials of a consistency check have run, and summarise them for the user.

A consistency check first records the requests of a test, in a run called the *baseline*. Each
*trial* then overlaps two of those requests, or hits one with a fault, and compares the resulting
database state with serial runs. A *mask* excludes a value from that comparison. The user can also
`ignore` parts of the state, and accept known findings.

Each run returns `CheckFindings`, which the planner adds to the `TrialList`.
"""

from dataclasses import dataclass, field
from typing import Final

import msgspec

from simharness.consistency.formats import Difference
from simharness.consistency.serial_run_cache import Observations
from simharness.services.faults.fault_list import FaultList
from simharness.services.faults.planned_example import Findings
from simharness.services.shared.service_table import ConsistencyTrial

_MAX_NAMES: Final = 6
LIMITS_OF_EVERY_CHECK: Final = (
    "No consistency check tries: three requests at once; two holds in one race; a race together with a fault; "
    "crashes of databases and brokers; holds before reads of tables that the other request does not write; races "
    "in work that begins more than `settle_seconds` after a request. None compares the body of an error, or of a "
    "response under a fault."
)


class ListedTrial(msgspec.Struct, frozen=True):
    """One entry of the list."""

    trial: ConsistencyTrial
    description: str
    """What distinguishes this trial from the others with its title."""
    is_second_pass: bool = False
    """Whether it holds a request inside a transaction. Such trials run last."""

    @property
    def title(self) -> str:
        """Names the trial's requests. All trials of the same requests share a title."""
        return self.trial.title


class CheckFindings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """What one run has discovered, including further trials to run."""

    trials: list[ListedTrial] = []
    masks: list[tuple[str, str]] = []
    """Pairs of a table and a column, or a path inside a column."""
    uncompared_bodies: list[str] = []
    """The requests whose response body a race does not compare, each with the reason."""
    ignored: list[str] = []
    matched: list[str] = []
    """The entries of `ignored` that match what a request changes."""
    accepted: list[Difference] = []
    """The accepted differences that have occurred."""
    gaps: list[str] = []
    """The parts of this test that no trial covers."""
    services: list[str] = []
    busy_services: list[str] = []
    """The entries of `services` that a request has given work."""
    changes_state: bool = False
    without_effect: list[str] = []
    """Describes each request that should write, but never does."""
    overlaps: dict[str, bool] = {}
    """For each server that gets writes: whether it answers another request during one."""


class ConsistencyCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of a list, for the summary."""

    trials: int
    tried: int
    is_first_pass_done: bool
    """Whether only holds inside transactions are left, if anything."""
    pairs: int
    untried: list[str]
    """The titles for which no trial has run."""
    unfinished: list[str]
    """The titles for which some trials have run, but not all."""
    masks: dict[str, list[str]]
    uncompared_bodies: list[str]
    ignored: list[str]
    unmatched: list[str]
    """The entries of `ignore` that match nothing that a request changes by itself."""
    accepted_file: str
    accepted: list[str]
    """The entries of that file that have occurred."""
    stale: list[str]
    """The entries that have not occurred, although all trials have run, or whose test is gone."""

    def lines(self, option: str) -> list[str]:
        """Return the summary. `option` is the command-line option to suggest for running more trials, if any."""
        is_done = self.tried == self.trials
        pairs = "1 pair" if self.pairs == 1 else f"{self.pairs} pairs"
        remedy = f"use {option}" if option else "a search would take too long"
        if not self.trials:
            headline = "Ran no trial."
        elif is_done:
            headline = f"Ran all {self.trials} trials, with {pairs} of requests."
        elif self.is_first_pass_done:
            headline = (
                f"Ran {self.tried} of {self.trials} trials, with {pairs} of requests. The first pass is complete. "
                f"For the remaining holds inside transactions, {remedy}."
            )
        else:
            # The total is a lower bound, because a trial can discover more trials.
            headline = (
                f"Ran {self.tried} of at least {self.trials} trials, with {pairs} of requests. For the rest, {remedy}."
            )
        sections = {
            "Untried in this search": _join_truncated(self.untried),
            "Partly tried": _join_truncated(self.unfinished),
            "Masked": ", ".join(f"{table} ({', '.join(paths)})" for table, paths in self.masks.items()),
            "Bodies not compared": "; ".join(self.uncompared_bodies),
            "Ignored": ", ".join(self.ignored),
            "Ignored, but changed by no single request": ", ".join(self.unmatched),
            "Accepted": f"{len(self.accepted)} of the entries in {self.accepted_file}" if self.accepted else "",
            f"No longer found, so remove from {self.accepted_file}": "; ".join(self.stale),
        }
        details = [f"{title}: {text}." for title, text in sections.items() if text]
        return [headline, *details]


def _join_truncated(names: list[str]) -> str:
    text = "; ".join(names[:_MAX_NAMES])
    if len(names) > _MAX_NAMES:
        text += f"; and {len(names) - _MAX_NAMES} more"
    return text


@dataclass
class TrialList:
    """The trials of one search. `trials` must only be appended to, because `examples` indexes it."""

    findings: list[CheckFindings] = field(default_factory=list)
    trials: list[ListedTrial] = field(default_factory=list)
    examples: dict[int, int] = field(default_factory=dict)
    """Maps the index of each trial that has run to the number of its example."""
    rejected: set[int] = field(default_factory=set)
    """The indexes of the trials that the test rejected. They are not repeated, and do not count as tried."""
    accepted_file: str = ""
    """The path of the test's accepted findings."""
    accepted: tuple[Difference, ...] = ()
    """The test's entries in that file."""
    missing_tests: tuple[str, ...] = ()
    """The tests that have entries in that file, but no longer exist."""

    @property
    def is_done(self) -> bool:
        """Whether no trial is left to run."""
        return len(self.examples) + len(self.rejected) == len(self.trials)

    @property
    def gaps(self) -> list[str]:
        """The parts of this test that no trial covers."""
        gaps = [gap for findings in self.findings for gap in findings.gaps]
        # Each request reports its services in its first trial, which has no fault.
        if all(entry.trial.fault for entry in self._untried()):
            busy = {service for findings in self.findings for service in findings.busy_services}
            idle = [service for findings in self.findings for service in findings.services if service not in busy]
            gaps += [f"`{service}`, which did nothing for any request" for service in idle if busy]
        return list(dict.fromkeys(gaps))

    def _untried(self) -> list[ListedTrial]:
        return [entry for index, entry in enumerate(self.trials) if index not in self.examples]

    def coverage(self) -> ConsistencyCoverage:
        """Count the trials."""
        tried = {self.trials[index].title: self.trials[index].trial for index in self.examples}
        pending = dict.fromkeys(entry.title for entry in self._untried())
        occurred = list(dict.fromkeys(entry for findings in self.findings for entry in findings.accepted))
        masks = sorted({mask for findings in self.findings for mask in findings.masks})
        matched = {name for findings in self.findings for name in findings.matched}
        return ConsistencyCoverage(
            trials=len(self.trials),
            tried=len(self.examples),
            is_first_pass_done=all(entry.is_second_pass for entry in self._untried()),
            pairs=sum(trial.is_race for trial in tried.values()),
            untried=[title for title in pending if title not in tried],
            unfinished=[title for title in pending if title in tried],
            masks={table: [path for other, path in masks if other == table] for table, _ in masks},
            uncompared_bodies=sorted({body for findings in self.findings for body in findings.uncompared_bodies}),
            ignored=sorted(matched),
            unmatched=sorted({name for findings in self.findings for name in findings.ignored} - matched),
            accepted_file=self.accepted_file,
            accepted=sorted(map(str, occurred)),
            stale=self._stale_entries(occurred),
        )

    def _stale_entries(self, occurred: list[Difference]) -> list[str]:
        stale = [f"all entries of {test}" for test in self.missing_tests]
        if not self._untried():  # any trial may list further trials
            stale += [str(difference) for difference in self.accepted if difference not in occurred]
        return stale


@dataclass
class ListWithTrials(FaultList):
    """The list of a test with services. If the test has a consistency check, its trials take the place of entries."""

    trials: TrialList | None = None


def trials_of(fault_list: FaultList) -> TrialList | None:
    """Return the trials of a search, or None if it has not met a consistency check."""
    return fault_list.trials if isinstance(fault_list, ListWithTrials) else None


class FindingsWithCheck(Findings, kw_only=True, omit_defaults=True):
    """The findings of an example that has run a consistency check."""

    check: CheckFindings
    serial_runs: Observations = msgspec.field(default_factory=dict)
    """The serial runs that its job has added to the cache."""


def check_in(findings: Findings) -> CheckFindings | None:
    """Return what the consistency check of an example has discovered. A rejected example discovers nothing."""
    return findings.check if isinstance(findings, FindingsWithCheck) and not findings.is_rejected else None
