"""The claim of a verdict in words."""

import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.process_formats.program_events import PROGRAM_FAILED
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support.units import NS_PER_MS

RULES_HOLD: Final = "rules_hold"
_STEP: Final = re.compile(r"(\d{1,20}): (.*?)(?:  # [\w+/=]+)?")


def steps_of(verdict: Verdict) -> list[tuple[int, str]]:
    """Return the time and the code of each step of `rules_hold`, up to its failure; nothing for another verdict."""
    lines = verdict.parameters["steps"] if verdict.kind == RULES_HOLD else ()
    steps = [(int(match[1]), match[2]) for match in map(_STEP.fullmatch, lines) if match]
    return [step for step in steps if verdict.failing is None or step[0] <= verdict.failed_at_ns]


def explanation_of(verdict: Verdict) -> list[str]:
    """Return the lines of the note of a Fail whose assertion explains itself; nothing for another verdict."""
    explains = verdict.outcome == "Fail" and getattr(assertion_class(verdict.kind), "explains_itself", False)
    return verdict.note.split("\n") if explains and verdict.note else []


def forbids_program_failures(parameters: Mapping[str, object]) -> bool:
    """Tell whether a verdict's parameters assert that no program fails, as each scenario with programs does."""
    return (parameters.get("event_kind"), parameters.get("max")) == (PROGRAM_FAILED, 0)


def default_claim(parameters: Mapping[str, object]) -> str | None:
    """Return the name of the default assertion, whose `event_count` users have not written; None for another assertion."""
    return "no program fails" if forbids_program_failures(parameters) and not parameters.get("peer") else None


def suggests_hang(verdict: Verdict) -> bool:
    """Tell whether a verdict is no Pass because something never happened: it needs more events, or cites none."""
    cites_event = any(":" in item.event_or_snapshot_ref for item in verdict.evidence)
    return verdict.outcome != "Pass" and (bool(verdict.parameters.get("min")) or not cites_event)


def claim_of(verdict: Verdict) -> str:
    """Return the claim that a verdict judges: the first paragraph of its docstring, with the values of its parameters.

    A value replaces the `name` of its parameter. The other parameters follow in parentheses, except lists, which may be long.
    """
    assertion = assertion_class(verdict.kind)
    if assertion is NamedCheck:
        assertion = import_check(verdict.kind)
    paragraph = (inspect.getdoc(assertion) or "").partition("\n\n")[0]
    values = {name: _plain(name, value) for name, value in verdict.parameters.items() if name != "kind"}
    claim = re.sub(r"`(\w+)`", lambda match: values.get(match[1], match[0]), " ".join(paragraph.split()))
    others = [
        f"{name.removesuffix('_ns')}: {value}"
        for name, value in values.items()
        if f"`{name}`" not in paragraph and not isinstance(verdict.parameters[name], list | tuple)
    ]
    return f"{claim} ({', '.join(others)})" if claim and others else claim


def _plain(name: str, value: Any) -> str:
    """Return the value of a parameter as people read it."""
    if name.endswith("_ns") and isinstance(value, int):
        return milliseconds(value)
    return ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def milliseconds(at_ns: int) -> str:
    """Return a time in milliseconds, with decimals only if needed."""
    whole, rest = divmod(at_ns, NS_PER_MS)
    return f"{whole} ms" if not rest else f"{whole}.{rest:06d} ms"
