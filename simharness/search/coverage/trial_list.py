"""The trials of a consistency check, and which of them a search has run."""

from dataclasses import dataclass, field
from typing import Final

import msgspec

from simharness.simulator.process_formats.consistency import ConsistencyTrial

_MAX_NAMES: Final = 6


class ListedTrial(msgspec.Struct, frozen=True):
    """One entry of the list."""

    trial: ConsistencyTrial
    title: str
    """That of all trials with its requests."""
    description: str
    cost: int


class CheckFindings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The contribution of a baseline or a trial to the list."""

    trials: list[ListedTrial] = []
    masks: list[tuple[str, str]] = []
    """Each is a table, and a column or a path in one."""
    ignored: list[str] = []
    matched: list[str] = []
    """The entries of `ignored` that match what a request changes."""
    accept: list[str] = []
    accepted: list[str] = []
    """The entries of `accept` that have occurred."""
    not_tried: list[str] = []
    changes_state: bool = False
    overlaps: dict[str, bool] = {}
    """For each server that gets writes: whether it answers another request during one."""


class ConsistencyCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of a list, for the summary."""

    trials: int
    tried: int
    pairs: int
    untried: list[str]
    """The pairs and single requests that have had no trial."""
    unfinished: list[str]
    """Those that have had some of their trials."""
    masks: dict[str, list[str]]
    ignored: list[str]
    unmatched: list[str]
    """The entries of `ignore` that match nothing that a request changes by itself."""
    accepted: list[str]
    unused: list[str]
    """The entries of `accept` that have not occurred."""

    def lines(self, option: str) -> list[str]:
        """Return what was tried and compared. `option` is the one that runs more examples."""
        is_done = self.tried == self.trials
        share = f"all {self.trials}" if is_done else f"{self.tried} of at least {self.trials}"
        more = "" if is_done else f" For the rest, use {option}."
        lists = {
            "Untried": _first(self.untried),
            "Partly tried": _first(self.unfinished),
            "Masked": ", ".join(f"{table} ({', '.join(paths)})" for table, paths in self.masks.items()),
            "Ignored": ", ".join(self.ignored),
            "Ignored, but changed by no single request": ", ".join(self.unmatched),
            "Accepted": "; ".join(self.accepted),
            f"Accepted, but {'no longer found. Remove' if is_done else 'not found so far'}": "; ".join(self.unused),
        }
        first = f"Ran {share} trials, with {self.pairs} pair{'s' * (self.pairs != 1)} of requests.{more}"
        return [
            first if self.trials else "Ran no trial.",
            *(f"{title}: {text}." for title, text in lists.items() if text),
        ]


def _first(names: list[str]) -> str:
    return "; ".join(names[:_MAX_NAMES]) + f"; and {len(names) - _MAX_NAMES} more" * (len(names) > _MAX_NAMES)


@dataclass
class TrialList:
    """The trials of one search."""

    findings: list[CheckFindings] = field(default_factory=list)
    trials: list[ListedTrial] = field(default_factory=list)
    examples: dict[int, int] = field(default_factory=dict)
    """The example that has run each trial, by its index."""

    @property
    def not_tried(self) -> list[str]:
        """The cases that no listed trial covers."""
        return list(dict.fromkeys(gap for found in self.findings for gap in found.not_tried))

    def coverage(self) -> ConsistencyCoverage:
        """Count the trials."""
        tried = {self.trials[index].title: self.trials[index].trial for index in self.examples}
        pending = dict.fromkeys(entry.title for index, entry in enumerate(self.trials) if index not in self.examples)
        accept = sorted({entry for found in self.findings for entry in found.accept})
        accepted = sorted({entry for found in self.findings for entry in found.accepted})
        masks = sorted({mask for found in self.findings for mask in found.masks})
        matched = {name for found in self.findings for name in found.matched}
        return ConsistencyCoverage(
            trials=len(self.trials),
            tried=len(self.examples),
            pairs=sum(len(trial.requests) > 1 for trial in tried.values()),
            untried=[title for title in pending if title not in tried],
            unfinished=[title for title in pending if title in tried],
            masks={table: [path for other, path in masks if other == table] for table, _ in masks},
            ignored=sorted(matched),
            unmatched=sorted({name for found in self.findings for name in found.ignored} - matched),
            accepted=accepted,
            unused=[entry for entry in accept if entry not in accepted],
        )
