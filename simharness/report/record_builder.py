"""Convert a `SearchResult` into a `ResultRecord`, with the warnings that limit its verdict, and write records as JSON.

pytest and sweeps both use this module, so a new warning belongs here.
"""

import json
from collections.abc import Iterator, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final

import msgspec

from simharness.report.coverage_text import not_hit
from simharness.report.vacuity_text import describe_missed_counters, goal_warnings, why_inconclusive, why_vacuous
from simharness.search.coverage.counters import DECIDED, IGNORED, INCONCLUSIVE
from simharness.search.distinct_failures import is_expected
from simharness.search.failure_paths import folder
from simharness.search.failures import Failure
from simharness.search.result import FailureRecord, ResultRecord, SearchResult, SearchVerdict
from simharness.search.session_options import Session
from simharness.simulator.bundle.files import write_file
from simharness.simulator.checks.typo_hint import remark
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.plugins.fault_classes import ENDS, is_fault_kind
from simharness.simulator.plugins.overrides import option_warnings
from simharness.simulator.plugins.registry import KINDS
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable

_FORMAT_VERSION: Final = 1
_MAX_INCONCLUSIVE_PERCENT: Final = 10
"""A higher share of Inconclusive verdicts gets a warning."""
_EVENT_PREFIX: Final = "event:"
_ABANDONED_ADVICE: Final = (
    "The remaining examples have few steps. Use `@precondition`, or a strategy that draws only valid arguments"
)


def record_of(result: SearchResult, session: Session) -> ResultRecord:
    """Return the record of a search of the running test."""
    possible_faults = result.possible_faults
    record = ResultRecord(
        test=session.test_id,
        name=result.name,
        verdict=result.verdict,
        options=result.options,
        runtime=result.runtime,
        examples=result.counts.examples - result.counts.known_examples,
        known_examples=result.counts.known_examples,
        failing_examples=result.counts.failing_examples,
        second_runs=result.determinism.second_runs,
        virtual_ns=result.counts.virtual_ns,
        failures=[_failure_record(failure, session) for failure in result.ranked_failures()] + result.plain_failures,
        untested=why_vacuous(result, session.options),
        not_tried=list(not_hit(result, result.exposed_peers)),
        ignored=_counters_with_prefix(result, IGNORED),
        warnings=_warnings(result),
        faults=_fault_counts(result, possible_faults),
        hits=result.hits,
        events=_event_counts(result),
    )
    result.complete_record(record)
    return record


def write_records(path: Path, records: Sequence[ResultRecord], exit_status: int | None) -> None:
    """Write the file of `--sim-json`. Write it at the start too, so that a killed session leaves no earlier Pass.

    Raises:
        InputError: If it cannot be written.
    """
    if path.suffix != ".json":  # `--sim-json test_bank.py` must not overwrite the test
        raise InputError(
            file=str(path), field="--sim-json", rule="does not end in .json. Write --sim-json=results.json"
        )
    searches = msgspec.to_builtins(sorted(records, key=attrgetter("test")))
    for search in searches:
        del search["list_summary"]
    # Messages from the code under test may contain lone surrogates, which msgspec cannot encode.
    text = json.dumps({"format": _FORMAT_VERSION, "exit_status": exit_status, "searches": searches}, indent=2)
    write_file(path, f"{text}\n".encode())


def _failure_record(failure: Failure, session: Session) -> FailureRecord:
    return FailureRecord(
        signature=failure.signature,
        headline=printable(failure.headline),
        sites=[str(site) for site in failure.sites],
        expected=is_expected(failure, session),
        folder=folder(failure, session),
    )


def _warnings(result: SearchResult) -> list[str]:
    scenarios = [failure.scenario for failure in result.failures.values()]
    if result.determinism.largest_scenario is not None:
        scenarios.insert(0, result.determinism.largest_scenario)
    warnings = [line for scenario in scenarios for line in option_warnings(scenario)]
    if result.verdict is SearchVerdict.PASS:
        warnings += _weak_pass_warnings(result)
    warnings += _misspelt_events(result)
    if result.determinism.why_not_compared:
        warnings.append(result.determinism.why_not_compared)
    return list(dict.fromkeys(warnings + result.notes))


def _fault_counts(result: SearchResult, possible_faults: list[str]) -> dict[str, int]:
    """Count how often each fault kind had an effect, including possible kinds that never did."""
    # The quiet phase adds repairs such as `heal` to any scenario. Show only those that the test names.
    unnamed_repairs = ENDS.difference(result.named_faults, result.requires)
    effective = [kind for kind in +result.counters if is_fault_kind(kind) and kind not in unnamed_repairs]
    return {kind: result.counters[kind] for kind in sorted({*possible_faults, *effective})}


def _counters_with_prefix(result: SearchResult, prefix: str) -> dict[str, int]:
    """Return the counters whose names have a prefix, without it."""
    return {name.removeprefix(prefix): count for name, count in result.counters.items() if name.startswith(prefix)}


def _event_counts(result: SearchResult) -> dict[str, int]:
    """Count the events of the system under test, including declared kinds that never occurred."""
    largest = result.determinism.largest_scenario
    declared: list[str] = []
    for peer in largest.peers if largest else ():
        kind = KINDS.get(peer.kind)
        # A kind with `records_other_events` declares only the harness's events, such as `ProgramFailed`.
        if kind is not None and not kind.records_other_events:
            declared += kind.event_kinds or ()
    recorded = [name for name in _counters_with_prefix(result, _EVENT_PREFIX) if name not in ENGINE_EVENTS]
    return {name: result.counters[_EVENT_PREFIX + name] for name in sorted({*declared, *recorded})}


def _weak_pass_warnings(result: SearchResult) -> Iterator[str]:
    """Yield the reasons why a Pass says less than the test suggests."""
    counters = result.counters
    required = [name for name in result.requires if name not in result.possible_faults]  # `not_tried` has the others
    yield from describe_missed_counters(required, counters, result.injected)
    yield from goal_warnings(result.goals)
    for kind, undecided in sorted(_counters_with_prefix(result, INCONCLUSIVE).items()):
        total = undecided + counters[DECIDED + kind]
        if undecided * 100 > total * _MAX_INCONCLUSIVE_PERCENT:
            reasons = why_inconclusive(result.goals, kind)
            yield f"{undecided} of {total} verdicts of {kind} are Inconclusive: {reasons}"
    counts = result.counts
    if counts.abandoned > counts.examples:
        yield f"`assume` abandoned {counts.abandoned} of {counts.abandoned + counts.examples} examples. {_ABANDONED_ADVICE}"


def _misspelt_events(result: SearchResult) -> list[str]:
    """Warn about each event kind that an assertion limits although no host declares or records it."""
    occurred = _counters_with_prefix(result, _EVENT_PREFIX)
    return [
        remark(name, (*known, *occurred), complete=complete)
        for name, (known, complete) in sorted(result.bounded.items())
        if name not in known and name not in occurred
    ]
