"""How much of its list of single faults a search has tried (ruling V29)."""

import msgspec

from simharness.search.site_list import Outcome, Rank, SiteList


class FaultCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of one list, in the form that a worker sends to the controller."""

    examples: int
    examples_with_fault: int
    sites: int
    pairs: int = msgspec.field(name="single_faults")
    tried: int
    unreached: int
    """The pairs that the search has given up. They are never counted as tried."""
    pairs_at_writes: int
    tried_at_writes: int
    unlisted_sites: int
    shared_starts: int
    """0 if each example had its own start."""
    has_lines: bool = False
    """Whether the sites are lines at which the test can stall."""
    copies: int = 0
    """The examples that began from the snapshot of an earlier one."""
    processes: int = 1
    """The processes that have run examples, with pytest's own."""

    def lines(self, option: str = "--sim-all-faults") -> list[str]:
        """Return what was tried, and then what is left. `option` is the one that runs more examples."""
        first = f"{counted(self.examples, 'example')}, {self.examples_with_fault} with a fault."
        if not self.pairs:
            return [f"{first} No site was found for a single fault."]
        tried = f"Tried {_share(self.tried, self.pairs)} single faults at {counted(self.sites, 'site')}"
        if self.has_lines:
            tried = f"Tried a stall at {_share(self.tried, self.pairs)} {'line' if self.pairs == 1 else 'lines'}"
        elif self.pairs_at_writes:
            tried += f", and {_share(self.tried_at_writes, self.pairs_at_writes)} at writes"
        lines = [f"{first} {tried}."]
        if self.unreached:
            lines.append(f"{self.unreached} could not be reached: their fault never struck, or another failure hid it.")
        if self.unlisted_sites:
            lines.append(f"The list is full, and leaves out {counted(self.unlisted_sites, 'more site')}.")
        if left := self.pairs - self.tried - self.unreached:
            subject = f"The other {left}" if self.unreached else "All of them"
            lines.append(f"{subject} need about {counted(self._examples_for(left), 'more example')} ({option}).")
        return lines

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

    def _examples_for(self, left: int) -> int:
        """Estimate the examples for some pairs, at the rate so far. The first example tries none."""
        if not self.tried:
            return left
        return max(1, left * (self.examples - 1) // (self.tried + self.unreached))


def fault_coverage(sites: SiteList) -> FaultCoverage:
    """Count the entries of a list."""
    at_writes = [entry for entry in sites if entry.rank is Rank.WRITE]
    return FaultCoverage(
        examples=sites.examples,
        examples_with_fault=sites.examples_with_effect,
        sites=len(sites.sites),
        pairs=len(sites),
        tried=sum(bool(entry.tried_in) for entry in sites),
        unreached=sum(entry.is_unreached for entry in sites),
        pairs_at_writes=len(at_writes),
        tried_at_writes=sum(bool(entry.tried_in) for entry in at_writes),
        unlisted_sites=len(sites.unlisted),
        shared_starts=len(sites.shared_starts),
        has_lines=any(entry.pair.outcome is Outcome.STALLS for entry in sites),
        copies=sites.copies,
        processes=sites.processes,
    )


def _share(part: int, whole: int) -> str:
    return f"all {whole}" if part == whole else f"{part} of {whole}"


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as `2 sites`."""
    return f"{number} {noun}{'s' * (number != 1)}"
