"""Summarise which faults the search of a service test has tried, so that a Pass states its limits.

The search first runs the test without faults (the *baseline*), and lists every *single fault* that
could hit that run; see `fault_list.py`. `fault_coverage` reduces that list to counts, and
`FaultCoverage` turns them into text such as "20 examples. Tried 12 of 40 single faults in one run."
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from simharness.processes.outages import MAX_SHORT_NS
from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.reach import Reach
from simharness.support.safe_repr import counted, printable
from simharness.support.units import NS_PER_MS

_NO_BLOCK: Final = "The search added no faults: the test has no `with world.faults():`, or never reached it."
_MAX_ARGUMENTS_LENGTH: Final = 40
"""The summary truncates the test's arguments to this length. The HTML and JSON reports do not."""


class FaultCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """The totals of a `FaultList`, as plain data that a pytest worker can send to the controller."""

    examples: int
    examples_with_fault: int
    arguments: dict[str, str]
    """The test's arguments in the baseline, as Python source."""
    single_faults: int
    """The length of the fault list. The next four fields break it down by `EntryStatus`."""
    tried: int
    no_effect: int
    rejected: int
    pending: int
    writes: int
    """The number of requests and file changes in the baseline that may write data."""
    writes_tried: int
    """How many of those writes were hit by at least one fault."""
    tried_elsewhere: int
    """The faults that were tried in other baselines, or during a recovery."""
    longest_outage_ns: int
    not_tried: list[str]
    """The kinds of faults and the services that the search has left out."""
    shared_starts: int
    """How many distinct start-ups of the services the examples shared through snapshots, if any."""
    has_block: bool = True
    """Whether an example has entered a `world.faults` block."""
    has_lines: bool = False
    """Whether the entries are lines at which the test can stall."""
    copies: int = 0
    """The examples that began from the snapshot of an earlier one."""
    processes: int = 1
    """The processes that have run examples, with pytest's own."""
    consistency: Any = None
    """Only the subclass of the consistency check sets this, but `--sim-json` always has the field."""
    tried_earlier: int = 0
    """The faults or trials that only earlier searches have tried."""
    never_tried: int = 0
    """The known faults or trials that this search has not reached, and that no earlier search has tried."""
    workload_plans: int = 0
    old_starts: int = 0
    failover_ms: int = 0
    reach: Reach = msgspec.field(default_factory=Reach)
    """These four are as in `FaultList`."""

    def lines(self, option: str = "--sim-all-faults") -> list[str]:
        """Return the summary. `option` is the command-line option to suggest for trying more faults, if any."""
        headline, *details = self._list_lines(option)
        if self.tried_earlier:
            earlier = f"Earlier searches tried {self.tried_earlier} more, perhaps with other code."
            if self.never_tried:
                earlier += f" That leaves {self.never_tried} for the next searches."
            details.insert(0, earlier)
        if self.workload_plans:
            details.insert(0, self._describe_plans())
        return [headline, *details, *self.reach.lines()]

    def _describe_plans(self) -> str:
        plans = f"{counted(self.workload_plans, 'plan')}, {self.old_starts or 'none'} after an old start"
        failover = f"A failover took about {self.failover_ms} ms" if self.failover_ms else "No failover was measured"
        return f"The workload ran {plans}. {failover}."

    def _list_lines(self, option: str) -> list[str]:
        examples = counted(self.examples, "example")
        if not self.single_faults:
            reason = (
                "All were random, since no allowed kind of fault had a fault point." if self.has_block else _NO_BLOCK
            )
            return [f"{examples}, {self.examples_with_fault} with a fault. {reason}"]
        lines = [f"{examples}. Tried {self._describe_tried()}."]
        remainder = self._describe_remainder(option)
        if remainder:
            lines.append(remainder)
        return lines

    def _describe_tried(self) -> str:
        share = _format_share(self.tried, self.single_faults)
        if self.has_lines:
            return f"a stall at {share} {'line' if self.single_faults == 1 else 'lines'}"
        baseline = self._describe_baseline()
        if self.tried_elsewhere and not self.tried:
            # The search ended just after it chose this baseline.
            other_faults = counted(self.tried_elsewhere, "fault")
            return f"{other_faults}, but none of the {self.single_faults} single faults in {baseline}"
        text = f"{share} single faults in {baseline}"
        if self.writes_tried and self.tried < self.single_faults:
            if self.writes_tried == self.writes:
                text += ", and each write at least once"
            else:
                text += f", and {self.writes_tried} of {self.writes} writes at least once"
        return text

    def _describe_baseline(self) -> str:
        arguments = printable(", ".join(f"{name}={value}" for name, value in self.arguments.items()))
        if len(arguments) > _MAX_ARGUMENTS_LENGTH:
            arguments = f"{arguments[:_MAX_ARGUMENTS_LENGTH]}..."
        return f"the run with {arguments}" if arguments else "one run"

    def _describe_remainder(self, option: str) -> str:
        sentences = []
        if self.no_effect:
            sentences.append(f"{self.no_effect} had no effect.")
        if self.rejected:
            sentences.append(f"The test rejected {self.rejected}.")
        if self.pending and not option:
            sentences.append(f"Trying the other {self.pending} would take too long.")
        elif self.pending > 1 and self.pending == self.single_faults:
            sentences.append(f"To try them, use {option}.")
        elif self.pending:
            sentences.append(f"To try the other {self.pending}, use {option}.")
        return " ".join(sentences)

    def start_lines(self) -> list[str]:
        """Return a note if examples shared start-up snapshots, which can hide races during start-up."""
        if not 0 < self.shared_starts < self.examples:
            return []
        remedy = "To find races during the start, use `sim.system(shared_starts=False)`"
        processes = "1 process" if self.processes == 1 else f"{self.processes} processes"
        return [
            f"{self.copies} of {self.examples} examples began from a snapshot. They ran in {processes}.",
            f"They share {counted(self.shared_starts, 'start')} of the services. {remedy}.",
        ]


def fault_coverage(fault_list: FaultList) -> FaultCoverage:
    """Count the entries of a list."""
    writes = [entries for entries in fault_list.by_request().values() if entries[0].is_write]
    return FaultCoverage(
        examples=fault_list.examples,
        examples_with_fault=fault_list.examples_with_effect,
        arguments=fault_list.arguments,
        single_faults=len(fault_list.entries),
        tried=fault_list.count(EntryStatus.TRIED),
        no_effect=fault_list.count(EntryStatus.NO_EFFECT),
        rejected=fault_list.count(EntryStatus.REJECTED),
        pending=fault_list.count(EntryStatus.PENDING),
        writes=len(writes),
        writes_tried=sum(any(entry.examples for entry in entries) for entries in writes),
        tried_elsewhere=fault_list.tried_elsewhere,
        longest_outage_ns=fault_list.longest_outage_ns,
        not_tried=list(not_tried(fault_list)),
        shared_starts=len(fault_list.shared_starts),
        has_block=fault_list.has_block,
        has_lines=any(entry.variant is FaultVariant.STALLS for entry in fault_list.entries),
        copies=fault_list.copies,
        processes=fault_list.processes,
        tried_earlier=fault_list.history.count_tried_only_earlier(fault_list.log),
        never_tried=fault_list.history.count_never_tried(fault_list.log),
        workload_plans=fault_list.workload_plans,
        old_starts=fault_list.old_starts,
        failover_ms=fault_list.failover_ms,
        reach=fault_list.reach,
    )


def not_tried(fault_list: FaultList) -> Iterator[str]:
    """Yield a phrase for each gap in the search, with any option that would close it in parentheses."""
    yield from fault_list.reach.gaps()
    yield from _untried_variants(fault_list)
    yield from _untried_power_losses(fault_list)
    can_hit_services = bool(fault_list.has_lost_power)  # it has a key for each such service
    if can_hit_services:
        yield _untried_outages(fault_list)
        yield "crashes between memory-mapped writes"
    if fault_list.cluster:
        yield "a fault at each message between servers, since they seem to form a cluster"
    if fault_list.unlisted_files:
        yield f"crashes between the file changes of {_quote_names(fault_list.unlisted_files)} (file_faults=True)"
    if fault_list.entries and fault_list.unlisted_kinds:
        yield f"{' and '.join(fault_list.unlisted_kinds)} faults, except at random"
    if fault_list.idle:
        yield f"{_quote_names(fault_list.idle)}, which did nothing during the faults"


def _untried_variants(fault_list: FaultList) -> Iterator[str]:
    # Cheap variants come first, so the search of a long list may end before it reaches the others.
    tried = {entry.variant for entry in fault_list.entries if entry.status is not EntryStatus.PENDING}
    untried = {entry.variant for entry in fault_list.entries} - tried
    if tried and untried:
        first, *others = [variant.value for variant in FaultVariant if variant in untried]
        more = f" and {counted(len(others), 'other')}" if others else ""
        yield f'the fault variant "{first}"{more}'


def _untried_power_losses(fault_list: FaultList) -> Iterator[str]:
    spared = [service for service, has_lost in fault_list.has_lost_power.items() if not has_lost]
    enabled = [service for service in spared if service in fault_list.can_lose_power]
    disabled = [service for service in spared if service not in fault_list.can_lose_power]
    for services, hint in ((enabled, ""), (disabled, " (power_loss=True)")):
        if services:
            where = f" at {_quote_names(services)}" if len(services) < len(fault_list.has_lost_power) else ""
            yield f"power loss{where}{hint}"


def _untried_outages(fault_list: FaultList) -> str:
    seconds, ms = divmod(fault_list.longest_outage_ns // NS_PER_MS, 1_000)
    longest = f"{seconds}.{ms // 100}".removesuffix(".0")
    if longest == "0":
        return "outages"
    if fault_list.is_done or fault_list.longest_outage_ns > MAX_SHORT_NS:
        return f"outages over {longest} s (outage_seconds)"
    # The long outages are still waiting in the list, so the option would not help.
    return f"outages over {longest} s"


def _quote_names(services: list[str]) -> str:
    return " and ".join(f"`{name}`" for name in services)


def _format_share(part: int, whole: int) -> str:
    return f"all {whole}" if part == whole else f"{part} of {whole}"
