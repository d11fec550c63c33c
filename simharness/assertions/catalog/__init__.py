"""The catalogue (§10.1): one checker for each kind of assertion."""

from importlib import import_module
from typing import Final

from simharness.assertions.checker import Board, Checker
from simharness.assertions.context import RunContext
from simharness.contracts import assertions as kinds
from simharness.contracts.mutations import kind_of
from simharness.registry import ASSERTIONS

_NAMED: Final = "simharness.assertions.named_check:NamedCheckChecker"


def checker_of(assertion: kinds.Assertion, context: RunContext, board: Board, place: int) -> Checker:
    """Return the checker of one assertion. Its module is imported when a scenario first uses it."""
    reference = _NAMED if isinstance(assertion, kinds.NamedCheck) else ASSERTIONS[kind_of(assertion)]
    module, _, name = reference.partition(":")
    checker: Checker = getattr(import_module(module), name)(assertion, context, board, place)
    return checker
