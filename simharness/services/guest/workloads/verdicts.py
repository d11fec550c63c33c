"""Fail a workload, with a proof for the report."""

from collections.abc import Sequence
from typing import NoReturn

from simharness.processes.guest.error_marks import ErrorMark, add_mark
from simharness.services.guest.peer_channel import record
from simharness.services.guest.workloads.client_class import WHERE
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.hosts.external import WORKLOAD_FAILED
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown


def fail(
    note: str,
    error_class: type[Exception],
    *,
    operations: Sequence[int] = (),
    reasons: Sequence[str] = (),
    statuses: Sequence[int] = (),
    **other_fields: object,
) -> NoReturn:
    """Record the fields of `WorkloadFailed`, and raise. Failures with different error classes are shrunk separately."""
    cited_statuses = {"statuses": statuses} if statuses else {}
    record(WORKLOAD_FAILED, note=note, operations=operations, reasons=reasons, **cited_statuses, **other_fields)
    error = error_class(note)
    add_mark(error, ErrorMark.WORKLOAD_VERDICT)
    raise error


def error_of_rule(name: str) -> type[AssertionError]:
    """Return an error class that is named after a rule, such as `NoTermFallsFailed`."""
    return type(f"{name.replace('_', ' ').title().replace(' ', '')}Failed", (AssertionError,), {})


def checked_judgement(result: object, function: str) -> Judgement | None:
    """Return the result of a user's function that judges.

    Raises:
        ArgumentError: If it is neither a judgement nor None.
    """
    if result is not None and not isinstance(result, Judgement):
        rule = f"`{function}` must return a `sim.checks.Judgement`, or use `assert`. It returns {shown(result)}"
        raise ArgumentError(WHERE, rule)
    return result


def is_violation(judgement: Judgement) -> bool:
    """Tell whether a judgement is a `Fail`. Unlike its `outcome`, this does not reject the example if it is vacuous."""
    return not judgement.is_vacuous and judgement.outcome == "Fail"
