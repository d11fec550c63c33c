"""Prints the verdicts of a run for commands such as `simharness run` and `eval`.

A verdict is the outcome of one assertion. Its evidence refers to lines of the event log in the
run's bundle (its output directory). Printing takes two steps: `read_details` looks up everything
needed in the bundle, and `print_verdicts` prints it.
"""

import re
import sys
import tomllib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from simharness.cli.formatting import LABEL_WIDTH, coloured, count, exact_seconds
from simharness.report.story.error_report import REPORT_ERRORS, ErrorReport, error_report
from simharness.report.story.short_text import without_library_frames
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.checks.claims import RULES_HOLD, default_claim, explanation_of, steps_of
from simharness.simulator.checks.histories.proof import Proof, proof_of
from simharness.simulator.checks.typo_hint import bounded_kind, recordable_event_kinds, remark
from simharness.simulator.engine.records import ENGINE_EVENTS, OPERATION
from simharness.simulator.hosts.external import PROGRAM_FAILED, STATUS_EVENT, WORKLOAD_FAILED
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.registry import Kinds, assertion_class
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support import canonical_json
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable

_WORST_FIRST: Final = ("Fail", "Abort", "Inconclusive", "Pass")
_MAX_EVIDENCE: Final = 4
_MAX_STEPS: Final = 12
_MAX_QUOTE_CHARS: Final = 160
_EVENT_LINE: Final = "events.ndjson:"
"""The prefix of a reference to an event. A zero-based line number follows."""
_INDENT: Final = " " * LABEL_WIDTH

# These patterns pick lines from the event log without parsing every line as JSON.
_ENGINE_DETAILS: Final = "|".join(kind for kind in ENGINE_EVENTS if kind != "Mutation").encode()
_HOST_EVENT_OR_MUTATION: Final = re.compile(rb'"event":\{"kind":"(?!(%s)")' % _ENGINE_DETAILS)
_PROOF_KINDS: Final = (OPERATION, STATUS_EVENT, WORKLOAD_FAILED, PROGRAM_FAILED)
_PROOF_EVENT: Final = re.compile(rb'\{"kind":"(%s)"' % "|".join(_PROOF_KINDS).encode())
_EVENT_KIND: Final = rb'"event":\{"kind":("(?:[^"\\]|\\.)*")'


class VerdictDetails(NamedTuple):
    """Text from a run's bundle that is printed under its verdicts."""

    quotes: Mapping[str, str] = {}
    """Each cited event as `host kind field=value ...`, keyed by the reference in the evidence."""
    error_lines: Sequence[str] = ()
    """What external hosts say about the failure, such as their tracebacks. Empty if all verdicts pass."""
    typo_hints: Mapping[str, str] = {}
    """A hint for each event kind that may be misspelled, since an upper bound on it would always pass."""
    proofs: Mapping[str, Proof] = {}
    """The proof of each failed history, keyed by the name of its verdict."""
    shown_verdicts: Mapping[str, Verdict] = {}
    """Each verdict with the evidence to print, keyed by its name. See `ErrorReport`."""


# Printing


def print_verdicts(verdicts: Sequence[Verdict], details: VerdictDetails) -> None:
    """Print each verdict with its explanation, and then the number of verdicts per outcome."""
    if not verdicts:
        print("no assertion declared: nothing was judged")
        return
    shown = [verdict for verdict in verdicts if verdict.outcome != "Pass" or not _is_guard(verdict)]
    if not shown:
        shown = list(verdicts)

    # The errors belong under a failure, not under a Pass that happens to come last.
    failed = [verdict for verdict in shown if verdict.outcome == "Fail"]
    report_after = failed[-1] if failed else shown[-1]
    for verdict in shown:
        _print_verdict(details.shown_verdicts.get(verdict.name, verdict), details)
        if verdict is report_after:
            for line in details.error_lines:
                print(f"{_INDENT}{printable(line)}")
    counts = Counter[str](verdict.outcome for verdict in shown)
    print("verdict      " + ", ".join(f"{counts[outcome]} {outcome}" for outcome in _WORST_FIRST if counts[outcome]))


def _is_guard(verdict: Verdict) -> bool:
    assertion = assertion_class(verdict.kind)
    return assertion is not None and assertion.is_guard


def _print_verdict(verdict: Verdict, details: VerdictDetails) -> None:
    claim = default_claim(verdict.parameters) or f"{verdict.kind}  {printable(_format_parameters(verdict))}"
    print(f"{coloured(verdict.outcome)} {verdict.name} {claim}".rstrip())
    if lines := explanation_of(verdict):
        print("\n".join(f"{_INDENT}{printable(line)}" for line in lines))
        return
    if proof := details.proofs.get(verdict.name):
        print("\n".join(f"{_INDENT}{printable(line)}" for line in [proof.note, *proof.lines()]))
        return
    if verdict.note:
        print(f"{_INDENT}{printable(verdict.note)}")
    if verdict.outcome == "Pass":
        event_kind = bounded_kind(verdict)
        if event_kind is not None and event_kind in details.typo_hints:
            print(f"{_INDENT}{details.typo_hints[event_kind]}")
    elif verdict.kind == RULES_HOLD:  # a property's rules failed, so its steps are the evidence
        _print_steps(steps_of(verdict))
    else:
        _print_evidence(verdict, details.quotes)


def _print_evidence(verdict: Verdict, quotes: Mapping[str, str]) -> None:
    for evidence in verdict.evidence[:_MAX_EVIDENCE]:
        reference = evidence.event_or_snapshot_ref
        quote = f"  {quotes[reference]}" if reference in quotes else ""
        print(f"{_INDENT}at {exact_seconds(evidence.virtual_time_ns)}  {reference}{quote}")
    if len(verdict.evidence) > _MAX_EVIDENCE:
        print(f"{_INDENT}and {len(verdict.evidence) - _MAX_EVIDENCE} more")


def _print_steps(steps: Sequence[tuple[int, str]]) -> None:
    if len(steps) > _MAX_STEPS:
        print(f"{_INDENT}after {count(len(steps) - _MAX_STEPS, 'earlier step')}:")
    for at_ns, code in steps[-_MAX_STEPS:]:
        print(f"{_INDENT}at {exact_seconds(at_ns)}  {_truncate(code)}")


def _format_parameters(verdict: Verdict) -> str:
    """Return an assertion's parameters as `name=value` words, times in seconds."""
    words = []
    for name, value in verdict.parameters.items():
        if name == "kind" or (verdict.kind == RULES_HOLD and name != "machine"):  # the steps get lines of their own
            continue
        if name.endswith("_ns") and isinstance(value, int):
            words.append(f"{name.removesuffix('_ns')}={exact_seconds(value)}")
        elif isinstance(value, list | tuple):
            words.append(f"{name}={','.join(map(str, value))}")
        else:
            words.append(f"{name}={value}")
    return "  ".join(words)


def _truncate(text: str) -> str:
    return printable(text if len(text) <= _MAX_QUOTE_CHARS else text[:_MAX_QUOTE_CHARS] + "...")


# Reading the bundle


def read_details(verdicts: Sequence[Verdict], bundle: Bundle) -> VerdictDetails:
    """Look up what `print_verdicts` shows under the verdicts."""
    shown, error_lines = _read_errors(verdicts, bundle)
    return VerdictDetails(
        quotes=_read_quotes(shown, bundle),
        error_lines=without_library_frames(error_lines),
        typo_hints=_find_typo_hints(verdicts, bundle),
        proofs=_read_proofs(verdicts, bundle),
        shown_verdicts={verdict.name: verdict for verdict in shown},
    )


def _read_proofs(verdicts: Sequence[Verdict], bundle: Bundle) -> dict[str, Proof]:
    if all(verdict.outcome != "Fail" for verdict in verdicts):
        return {}
    events = _read_events(bundle, _PROOF_EVENT)
    return {verdict.name: proof for verdict in verdicts if (proof := proof_of(verdict, events))}


def _read_events(bundle: Bundle, pattern: re.Pattern[bytes]) -> list[Event]:
    events = []
    for number, line in enumerate(bundle.lines()):
        if pattern.search(line):
            record = canonical_json.parse(line)
            event = record["event"]
            events.append(Event(number, record["virtual_time_ns"], record["host_id"], event["kind"], event))
    return events


def _read_quotes(verdicts: Sequence[Verdict], bundle: Bundle) -> dict[str, str]:
    cited_lines: set[int] = set()
    for verdict in verdicts:
        if verdict.outcome == "Pass":
            continue
        for evidence in verdict.evidence[:_MAX_EVIDENCE]:
            reference = evidence.event_or_snapshot_ref
            if reference.startswith(_EVENT_LINE):
                cited_lines.add(int(reference.removeprefix(_EVENT_LINE)))

    # Read the log in a single pass, skipping ahead to each cited line.
    quotes = {}
    lines = bundle.lines()
    lines_read = 0
    for number in sorted(cited_lines):
        line = next(islice(lines, number - lines_read, None))
        lines_read = number + 1
        quotes[f"{_EVENT_LINE}{number}"] = _quote_event(canonical_json.parse(line))
    return quotes


def _quote_event(record: dict[str, Any]) -> str:
    event = record["event"]
    words = [record["host_id"] or record["kind_tag"], str(event.get("kind"))]
    if event.get("kind") == PROGRAM_FAILED:  # its traceback follows the verdicts
        event = {"signature": event.get("signature")}
    words += [f"{name}={canonical_json.readable(value)}" for name, value in event.items() if name != "kind"]
    return _truncate(" ".join(words))


def _read_errors(verdicts: Sequence[Verdict], bundle: Bundle) -> ErrorReport:
    if all(verdict.outcome == "Pass" for verdict in verdicts):
        return ErrorReport(verdicts)
    scenario = read_resolved(bundle.scenario_text)
    if not REPORT_ERRORS.of_scenario(scenario):  # avoid parsing the events
        return ErrorReport(verdicts)
    return error_report(Trace(scenario, _read_events(bundle, _HOST_EVENT_OR_MUTATION)), verdicts, is_brief=True)


def _find_typo_hints(verdicts: Sequence[Verdict], bundle: Bundle) -> dict[str, str]:
    """Return a hint for each event kind with an upper bound that no host declares and that never occurred."""
    asserted = [name for name in map(bounded_kind, verdicts) if name is not None]
    if not asserted:
        return {}
    kinds = Kinds()
    peers = tomllib.loads(bundle.scenario_text).get("peers", [])
    host_kinds = dict.fromkeys(peer["kind"] for peer in peers)
    declared, all_hosts_declare = recordable_event_kinds(_find_host_kind(kinds, name) for name in host_kinds)
    undeclared = [name for name in dict.fromkeys(asserted) if name not in declared]
    if not undeclared:
        return {}
    occurred = _recorded_kinds(bundle)
    candidates = sorted({*declared, *occurred})
    return {name: remark(name, candidates, complete=all_hosts_declare) for name in undeclared if name not in occurred}


def _find_host_kind(kinds: Kinds, name: str) -> Kind | None:
    """Return a host kind if it is installed or already imported."""
    # Judging a bundle must not run code just because the bundle names it as `module:name`.
    if ":" in name and name.partition(":")[0] not in sys.modules:
        return None
    try:
        return kinds.get(name)
    except InputError:  # the bundle comes from another machine, and the kind is not installed here
        return None


def _recorded_kinds(bundle: Bundle) -> frozenset[str]:
    encoded_kinds = {match[1] for match in map(re.compile(_EVENT_KIND).search, bundle.lines()) if match is not None}
    return frozenset(canonical_json.parse(text) for text in encoded_kinds)
