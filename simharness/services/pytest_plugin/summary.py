"""Sums up the tests that ran under `--simulate`, where the faults are stalls: short delays at a line of code."""

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from simharness.processes.faults.delays import Stall
from simharness.report.coverage_text import ignored_lines
from simharness.search.result import ResultRecord, SearchVerdict
from simharness.services.fault_coverage import FaultCoverage
from simharness.support.safe_repr import counted


def summarise_existing_tests(records: Sequence[ResultRecord]) -> Iterator[str]:
    """Summarise all `--simulate` tests in a few lines, since a suite may have thousands."""
    passed = [record for record in records if record.verdict is SearchVerdict.PASS]
    stalled = [record for record in passed if record.faults.get(Stall.kind)]
    if stalled:
        yield _describe_stalled_tests(stalled)
    not_stalled = [record for record in passed if not record.faults.get(Stall.kind)]
    ran_once = sum(record.examples == 1 for record in not_stalled)
    if ran_once:
        yield f"{counted(ran_once, 'test')} passed in one run without faults; no schedule was tried"
    unaffected = len(not_stalled) - ran_once
    if unaffected:
        yield f"{counted(unaffected, 'test')} passed without a stall that had an effect, so no other schedule was tried"

    ignored = sum((Counter(record.ignored) for record in passed), Counter[str]())
    yield from (f"ignored {line}" for line in ignored_lines(ignored))
    if not_tried := dict.fromkeys(gap for record in passed for gap in record.not_tried):
        yield f"Not tried: {'; '.join(not_tried)}."
    yield from dict.fromkeys(f"runtime: {record.runtime}" for record in records if record.examples)


def _describe_stalled_tests(records: Sequence[ResultRecord]) -> str:
    """Describe the tests that passed although their code was delayed ("stalled") at some lines."""
    runs = sum(record.examples for record in records)
    coverages = [msgspec.convert(record.fault_coverage, FaultCoverage) for record in records if record.fault_coverage]
    tried_lines = sum(coverage.tried for coverage in coverages)
    all_lines = sum(coverage.single_faults for coverage in coverages)
    tests = counted(len(records), "test")
    text = f"{tests} passed under stalls, in {runs} runs. Tried a stall at {tried_lines} of {all_lines} lines"
    if any(coverage.pending for coverage in coverages):
        text += " (--sim-all-faults tries more)"
    return text
