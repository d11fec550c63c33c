"""The claim of a verdict in words."""

import inspect
import re
from typing import Any, Final

from simharness.checks.named_check import NamedCheck
from simharness.model.assertions import Verdict
from simharness.model.code_reference import load_reference
from simharness.model.units import NS_PER_MS
from simharness.registry import assertion_class

_REFERENCE: Final = re.compile(r" \((ruling|§)[^)]*\)")


def claim_of(verdict: Verdict) -> str:
    """Return the claim that a verdict judges: the first paragraph of its docstring, with the values of its parameters.

    References are left out, and so is text about parameters without a value.
    """
    assertion = assertion_class(verdict.kind)
    if assertion is NamedCheck:
        assertion = load_reference(verdict.kind)
    paragraph = (inspect.getdoc(assertion) or "").partition("\n\n")[0]
    claim = _REFERENCE.sub("", " ".join(paragraph.split()))
    for name, value in verdict.parameters.items():
        claim = claim.replace(f"`{name}`", _plain(name, value))
    unset = [f"`{name}`" for name in getattr(assertion, "__struct_fields__", ()) if name not in verdict.parameters]
    sentences = []
    for sentence in claim.removesuffix(".").split(". "):
        first, *clauses = re.split(r"(?<=:) |, ", sentence)
        if not any(name in first for name in unset):
            kept = [part for part in clauses if not any(name in part for name in unset)]
            sentences.append(", ".join([first, *kept]).replace(":, ", ": "))
    return f"{'. '.join(sentences)}." if claim else ""


def _plain(name: str, value: Any) -> str:
    """Return the value of a parameter as people read it."""
    if name.endswith("_ns") and isinstance(value, int):
        return milliseconds(value)
    return ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def milliseconds(at_ns: int) -> str:
    """Return a time in milliseconds, with decimals only if needed."""
    whole, rest = divmod(at_ns, NS_PER_MS)
    return f"{whole} ms" if not rest else f"{whole}.{rest:06d} ms"
