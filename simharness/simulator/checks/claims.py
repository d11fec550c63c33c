"""Describe verdicts in words, for reports.

A verdict's *claim* is the sentence that its assertion makes about a run, such as "The relay R never
holds more than 1000 bytes". It comes from the assertion's docstring.
"""

import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support.units import NS_PER_MS

RULES_HOLD: Final = "rules_hold"
"""The assertion that replays the steps of a property, which are calls of its Hypothesis rules."""
_STEP: Final = re.compile(r"(?P<at_ns>\d{1,20}): (?P<code>.*?)(?:  # [\w+/=]+)?")
"""A saved step. Its optional base64 comment is not meant for readers."""


def steps_of(verdict: Verdict) -> list[tuple[int, str]]:
    """Return `(time in ns, code)` for each step of a `rules_hold` verdict, up to the failure."""
    if verdict.kind != RULES_HOLD:
        return []
    steps = []
    for line in verdict.parameters["steps"]:
        match = _STEP.fullmatch(line)
        if match is None:
            continue
        at_ns = int(match["at_ns"])
        if verdict.failing is None or at_ns <= verdict.failed_at_ns:
            steps.append((at_ns, match["code"]))
    return steps


def explanation_of(verdict: Verdict) -> list[str]:
    """Return the lines of a failed verdict's note, if its assertion sets `explains_itself`."""
    if verdict.outcome != "Fail":
        return []
    explains_itself = getattr(assertion_class(verdict.kind), "explains_itself", False)
    if explains_itself and verdict.note:
        return verdict.note.split("\n")
    return []


def forbids_program_failures(parameters: Mapping[str, object]) -> bool:
    """Tell whether a verdict's parameters assert that no program fails, as each scenario with programs does."""
    return parameters.get("event_kind") == PROGRAM_FAILED and parameters.get("max") == 0


def default_claim(parameters: Mapping[str, object]) -> str | None:
    """Return a readable name for the default assertion, or None for any other assertion.

    The loader adds that assertion as an `event_count`, which users would not recognise.
    """
    if forbids_program_failures(parameters) and not parameters.get("peer"):
        return "no program fails"
    return None


def suggests_hang(verdict: Verdict) -> bool:
    """Tell whether a verdict may have missed Pass because something never happened."""
    if verdict.outcome == "Pass":
        return False
    has_minimum_count = bool(verdict.parameters.get("min"))
    cites_event = any(item.event_number is not None for item in verdict.evidence)
    return has_minimum_count or not cites_event or verdict.missed_update is not None


def claim_of(verdict: Verdict) -> str:
    """Return the claim that a verdict judges: the first paragraph of its docstring, with the values of its parameters.

    A value replaces the `name` of its parameter. The other parameters follow in parentheses, except lists, which may be long.
    """
    assertion = assertion_class(verdict.kind)
    if assertion is NamedCheck:
        assertion = import_check(verdict.kind)
    paragraph = (inspect.getdoc(assertion) or "").partition("\n\n")[0]
    values = {name: _format_parameter(name, value) for name, value in verdict.parameters.items() if name != "kind"}
    claim = re.sub(r"`(\w+)`", lambda match: values.get(match[1], match[0]), " ".join(paragraph.split()))
    unmentioned = []
    for name, value in values.items():
        is_list = isinstance(verdict.parameters[name], list | tuple)
        if f"`{name}`" not in paragraph and not is_list:
            unmentioned.append(f"{name.removesuffix('_ns')}: {value}")
    if claim and unmentioned:
        return f"{claim} ({', '.join(unmentioned)})"
    return claim


def _format_parameter(name: str, value: Any) -> str:
    """Return the value of a parameter as people read it."""
    if name.endswith("_ns") and isinstance(value, int):
        return milliseconds(value)
    return ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def milliseconds(at_ns: int) -> str:
    """Return a time in milliseconds, with decimals only if needed."""
    whole, rest = divmod(at_ns, NS_PER_MS)
    return f"{whole} ms" if not rest else f"{whole}.{rest:06d} ms"
