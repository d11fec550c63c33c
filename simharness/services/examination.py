"""Examine the failure of a service test by further runs. None of them can change its verdict.

- If a workload's limit has run out, a run with more time shows whether that limit was the cause.
- If a service has made no progress, a replay takes the stacks of its threads.
- The nearest shrink candidate that passes shows which log lines are special to the failure.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from simharness.processes.executable.kind import KIND
from simharness.processes.executable.stopped_run import stopped_run
from simharness.processes.report.program_report import failure_title
from simharness.processes.report.stacks import Stack, stacks_in
from simharness.processes.shared.program_events import EXECUTABLE_KIND
from simharness.processes.shared.service_events import TEST_RETURNED
from simharness.report.story.failure_history import Examination, HistoryRow, Section
from simharness.report.story.short_text import cut
from simharness.search.failure_paths import PASSING
from simharness.search.failures import Failure
from simharness.search.verdict_failure import events_of_kind
from simharness.services.failure import peers_named_in
from simharness.services.orchestrator.orchestrator import Orchestrator
from simharness.services.server_logs import new_log_lines
from simharness.services.shared.service_table import table_of
from simharness.simulator.hosts.external import PROGRAM_FAILED, WORKLOAD_FAILED
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.run import MemorySink, engine_for, simulate
from simharness.simulator.scenario.checks import Trace
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.support.errors import EngineAbort, OperationalError, OutsideError, RefusedError
from simharness.support.run_context.process_snapshots import using_snapshots
from simharness.support.run_context.progress import announce

_DURATION_FACTOR: Final = 8
"""The timeout of the whole test must not end a run with a higher limit."""
_PASSES: Final = "it passes. If the system may take that long, raise that limit."
_MAX_ROWS: Final = 40
_MAX_CALLS: Final = 7
_MAX_TITLE_CHARS: Final = 150
_DISTURBED_RUN: Final = (EngineAbort, OperationalError, OutsideError, RefusedError)
"""After such an error, the report does without that run."""


def examine(failure: Failure, trace: Trace, kinds: KindRegistry) -> Examination:
    """Implement the hook `examination`."""
    remarks: list[str] = []
    sections: list[Section] = []
    passing = None
    is_only_slow = False
    for limit in next((violation.event.get("limits", ()) for violation in trace.of_kind(WORKLOAD_FAILED)), ()):
        with suppress(*_DISTURBED_RUN):
            outcome = _try_limit(trace.scenario, limit, failure, kinds)
            remarks.append(f"With `{limit}`, {outcome}")
            if outcome == _PASSES:
                is_only_slow = limit.startswith("timeout_seconds")
                break
    if failure.is_hang and not is_only_slow:
        with suppress(*_DISTURBED_RUN):
            sections += _stack_sections(trace.scenario, failure, kinds)
    for candidate in failure.nearest_passes:
        announce("running the most similar example that passes")
        with suppress(*_DISTURBED_RUN), using_snapshots():
            run = simulate(candidate, kinds, limits=failure.limits)
            if run.trace.of_kind(TEST_RETURNED) and all(verdict.outcome != "Fail" for verdict in run.verdicts):
                passing = candidate
                sections += _log_sections(trace, run.trace)
                break
    return Examination(remarks, sections, passing)


def _try_limit(scenario: Scenario, limit: str, failure: Failure, kinds: KindRegistry) -> str:
    """Repeat a run with a higher limit for its recovery, such as `recovery_seconds=120`, and say how it ends."""
    announce(f"repeating the failure with {limit}")
    longer = replace(scenario, duration_ns=scenario.duration_ns * _DURATION_FACTOR)
    driver = driver_kind().new(longer, kinds, failure.limits, None)
    assert isinstance(driver, Orchestrator)
    driver.raised_limit = limit.partition("=")[0]
    sink = MemorySink()
    with using_snapshots():
        engine_for(longer, kinds, sink, limits=failure.limits, driver=driver).run()
    errors = [record.event for record in events_of_kind(sink.records, PROGRAM_FAILED)]
    if not errors:
        return _PASSES if events_of_kind(sink.records, TEST_RETURNED) else "it has no verdict."
    if errors[0].get("signature") == failure.error_at:
        return "it fails too."
    return f"it fails in another way: {cut(failure_title(errors[0]), _MAX_TITLE_CHARS)}"


def _stack_sections(scenario: Scenario, failure: Failure, kinds: KindRegistry) -> Iterator[Section]:
    """Yield the stacks of all members. Those that the fewest members have rank first, and then those of the named member."""
    service_of = table_of(scenario).service_by_peer()
    peers = [
        peer.id
        for peer in scenario.peers
        if peer.id in service_of and (peer.kind != EXECUTABLE_KIND or KIND.may_give_stacks(peer.kind_config))
    ]
    if not peers:
        return
    announce("replaying the failure for the stacks of its servers")
    with stopped_run(scenario, kinds, None, failure.limits) as run:
        stacks = {peer: [stack for dump in run.stacks(peer) for stack in stacks_in(dump)] for peer in peers}
    if rows := _stack_rows(stacks, peers_named_in(failure.headline, peers)[:1], run.now_ns):
        yield Section("stacks at the end, innermost call first (`simharness run FILE --stacks PEER` prints all)", rows)


def _stack_rows(stacks: Mapping[str, Sequence[Stack]], suspects: Sequence[str], at_ns: int) -> list[HistoryRow]:
    counts: dict[tuple[str, ...], Counter[str]] = {}
    examples: dict[tuple[str, ...], Stack] = {}
    for peer, of_peer in stacks.items():
        for stack in of_peer:
            counts.setdefault(stack.calls, Counter())[peer] += 1
            examples.setdefault(stack.calls, stack)

    def usualness(stack: Stack) -> tuple[bool, int, bool, bool, int]:
        peers = counts[stack.calls]
        return (
            not stack.is_own,
            len(peers),
            peers.keys().isdisjoint(suspects),
            not stack.waits_for_lock,
            -len(stack.calls),
        )

    rows = []
    for rank, stack in enumerate(sorted(examples.values(), key=usualness)[:_MAX_ROWS]):
        peers = list(counts[stack.calls])
        count = max(counts[stack.calls].values())
        calls = " < ".join(stack.calls[:_MAX_CALLS]) + (" < ..." if len(stack.calls) > _MAX_CALLS else "")
        text = f"{calls}; {count} x {stack.thread}" if count > 1 else f"{calls}; {stack.thread}"
        rows.append(HistoryRow(at_ns, rank, ", ".join(peers), text, rank=rank))
    return rows


def _log_sections(trace: Trace, passing: Trace) -> Iterator[Section]:
    service_of = table_of(trace.scenario).service_by_peer()
    if not service_of:
        return
    lines = new_log_lines(trace.events, passing.events, service_of)
    rows = [
        HistoryRow(line.event.at_ns, line.event.number, str(line.event.host), line.text + _times(count), rank=rank)
        for rank, (line, count) in enumerate(lines[:_MAX_ROWS])
    ]
    share = f", {_MAX_ROWS} of {len(lines)} kinds" if len(lines) > _MAX_ROWS else ""
    difference = _describe_difference(trace.scenario, passing.scenario)
    yield Section(f"log lines that {PASSING} lacks (it has {difference}){share}", sorted(rows))


def _times(count: int) -> str:
    return f" ({count} such lines)" if count > 1 else ""


def _describe_difference(failing: Scenario, passing: Scenario) -> str:
    failing_faults = faults_of(failing)
    passing_faults = faults_of(passing)
    missing = [mutation_of(entry) for entry in failing_faults if entry not in passing_faults]
    kinds = ", ".join(dict.fromkeys(fault.kind for fault in missing if not fault.is_end(failing)))
    if not missing:
        return "other settings or arguments"
    if len(passing_faults) < len(failing_faults) and kinds:
        return f"less {kinds}" if any(mutation_of(entry).kind in kinds for entry in passing_faults) else f"no {kinds}"
    return f"another {kinds}" if kinds else "another end of a fault"
