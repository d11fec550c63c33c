"""How much of its list of single faults a search has tried (ruling V29)."""

from collections.abc import Iterator
from typing import Final

import msgspec

from simharness.search.coverage.fault_list import EntryStatus, FaultList
from simharness.search.coverage.fault_variant import FaultVariant
from simharness.search.coverage.trial_list import ConsistencyCoverage
from simharness.search.service_rules.long_faults import MAX_SHORT_NS
from simharness.support.safe_repr import printable
from simharness.support.units import NS_PER_MS

_MAX_ARGUMENTS: Final = 40
"""The characters that the arguments may take in the summary. The page and the JSON have all."""


class FaultCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of one list, in the form that a worker sends to the controller."""

    examples: int
    examples_with_fault: int
    arguments: dict[str, str]
    """Those of the baseline, as Python."""
    single_faults: int
    """The entries of its list: the sum of the next four."""
    tried: int
    no_effect: int
    rejected: int
    pending: int
    writes: int
    """Its requests and file changes that may write."""
    writes_tried: int
    """Those with at least one fault that was tried."""
    tried_elsewhere: int
    """The faults that were tried in other baselines, or during a recovery."""
    longest_outage_ns: int
    not_tried: list[str]
    """The kinds of faults and the services that the search has left out."""
    shared_starts: int
    """0 if the examples share no snapshots."""
    has_lines: bool = False
    """Whether the entries are lines at which the test can stall."""
    copies: int = 0
    """The examples that began from the snapshot of an earlier one."""
    processes: int = 1
    """The processes that have run examples, with pytest's own."""
    consistency: ConsistencyCoverage | None = None

    def lines(self, option: str = "--sim-all-faults") -> list[str]:
        """Return what was tried, and what is left of the list. `option` is the one that runs more examples."""
        if self.consistency is not None:
            return self.consistency.lines(option)
        first, share = counted(self.examples, "example"), _share(self.tried, self.single_faults)
        if not self.single_faults:
            return [f"{first}, {self.examples_with_fault} with a fault. No fault point was found for a single fault."]
        arguments = printable(", ".join(f"{name}={value}" for name, value in self.arguments.items()))
        if len(arguments) > _MAX_ARGUMENTS:
            arguments = f"{arguments[:_MAX_ARGUMENTS]}..."
        run = f"the run with {arguments}" if arguments else "one run"
        tried = f"{share} single faults in {run}"
        if self.has_lines:
            tried = f"a stall at {share} {'line' if self.single_faults == 1 else 'lines'}"
        elif self.tried_elsewhere and not self.tried:  # the search has ended just after it chose this baseline
            tried = (
                f"{counted(self.tried_elsewhere, 'fault')}, but none of the {self.single_faults} single faults in {run}"
            )
        elif self.writes_tried and self.tried < self.single_faults:
            writes = (
                "each write" if self.writes_tried == self.writes else f"{self.writes_tried} of {self.writes} writes"
            )
            tried += f", and {writes} at least once"
        pending = "them" if 1 < self.pending == self.single_faults else f"the other {self.pending}"
        rest = (
            (self.no_effect, f"{self.no_effect} had no effect."),
            (self.rejected, f"The test rejected {self.rejected}."),
            (self.pending, f"To try {pending}, use {option}."),
        )
        return [f"{first}. Tried {tried}.", *filter(None, [" ".join(text for number, text in rest if number)])]

    def start_lines(self) -> list[str]:
        """Return how few starts were tried, and what that has saved, if the examples have shared them."""
        if not 0 < self.shared_starts < self.examples:
            return []
        remedy = "To find races during the start, use `sim.system(shared_starts=False)`"
        processes = "1 process" if self.processes == 1 else f"{self.processes} processes"
        return [
            f"{self.copies} of {self.examples} examples began from a snapshot. They ran in {processes}.",
            f"They share {counted(self.shared_starts, 'start')} of the services. {remedy}.",
        ]


def fault_coverage(listed: FaultList) -> FaultCoverage:
    """Count the entries of a list."""
    writes = [entries for entries in listed.by_request().values() if entries[0].is_write]
    return FaultCoverage(
        examples=listed.examples,
        examples_with_fault=listed.examples_with_effect,
        arguments=listed.arguments,
        single_faults=len(listed.entries),
        tried=listed.count(EntryStatus.TRIED),
        no_effect=listed.count(EntryStatus.NO_EFFECT),
        rejected=listed.count(EntryStatus.REJECTED),
        pending=listed.count(EntryStatus.PENDING),
        writes=len(writes),
        writes_tried=sum(any(entry.examples for entry in entries) for entries in writes),
        tried_elsewhere=listed.tried_elsewhere,
        longest_outage_ns=listed.longest_outage_ns,
        not_tried=list(not_tried(listed)),
        shared_starts=len(listed.shared_starts),
        has_lines=any(entry.variant is FaultVariant.STALLS for entry in listed.entries),
        copies=listed.copies,
        processes=listed.processes,
        consistency=listed.consistency.coverage() if listed.consistency else None,
    )


def not_tried(listed: FaultList) -> Iterator[str]:
    """Yield what a search has left out in the services of a test."""
    yield from listed.consistency.not_tried if listed.consistency else ()
    tried = {entry.variant for entry in listed.entries if entry.status is not EntryStatus.PENDING}
    untried = {entry.variant for entry in listed.entries} - tried
    # The order puts cheap variants first, so a search of a long list may end before it reaches the others.
    if tried and (names := [variant.value for variant in FaultVariant if variant in untried]):
        more = f" and {counted(len(names) - 1, 'other variant')}" * (len(names) > 1)
        yield f'"{names[0]}"{more} of the list'
    powered = [name for name, has_lost in listed.has_lost_power.items() if not has_lost]
    for is_set, option in ((True, ""), (False, " (power_loss=True)")):
        if names := [name for name in powered if (name in listed.can_lose_power) == is_set]:
            where = f" at {_names(names)}" if len(names) < len(listed.has_lost_power) else ""
            yield f"power loss{where}{option}"
    if listed.has_lost_power:  # faults may hit some service
        seconds, ms = divmod(listed.longest_outage_ns // NS_PER_MS, 1_000)
        length = f"{seconds}.{ms // 100}".removesuffix(".0")
        # In a short search, the long outages are still in the list, and the option would not help.
        option = " (outage_seconds)" * (listed.is_done or listed.longest_outage_ns > MAX_SHORT_NS)
        yield "outages" if length == "0" else f"outages over {length} s{option}"
        yield "crashes between memory-mapped writes"
    if listed.unlisted_files:
        yield f"crashes between the file changes of {_names(listed.unlisted_files)} (file_faults=True)"
    if listed.entries and listed.unlisted_kinds:
        yield f"{' and '.join(listed.unlisted_kinds)} faults, except at random"
    if listed.idle:
        yield f"{_names(listed.idle)}, which did nothing during the faults"


def not_tried_lines(gaps: list[str]) -> list[str]:
    """Return one line with all that was not tried, or none."""
    return [f"Not tried: {'; '.join(gaps)}."] if gaps else []


def _names(services: list[str]) -> str:
    return " and ".join(f"`{name}`" for name in services)


def _share(part: int, whole: int) -> str:
    return f"all {whole}" if part == whole else f"{part} of {whole}"


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as `2 sites`."""
    return f"{number} {noun}{'s' * (number != 1)}"
