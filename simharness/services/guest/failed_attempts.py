"""Judge the failed attempts of `world.retry` and `world.eventually`. `attempts.py` has their loop."""

from typing import Final

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.outage_errors import (
    asks_for_retry,
    grpc_status,
    http_status,
    is_outage_error,
    unknown_class,
)
from simharness.processes.shared.program_events import Excuse
from simharness.processes.shared.service_events import MISTAKES

_CLIENT_ERROR: Final = 400
_GRPC_REFUSALS: Final = (
    *("INVALID_ARGUMENT", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED"),
    *("FAILED_PRECONDITION", "OUT_OF_RANGE", "UNIMPLEMENTED", "UNAUTHENTICATED"),
)


def is_permanent(error: Exception) -> bool:
    """Return whether another attempt would fail too: the error is a mistake, or the server has refused the request."""
    is_refused = grpc_status(error) in _GRPC_REFUSALS
    is_mistake = type(error) in MISTAKES or isinstance(error, AssertionError)
    return is_mistake or is_refused or (http_status(error) >= _CLIENT_ERROR and not asks_for_retry(error))


def record_retry(outcome: object) -> None:
    """Report a failed attempt of `retry`, and fail the test if it raised anything but an outage error.

    Such an attempt may have done half its work, so a later success does not excuse it. Outage
    errors are accepted even without a fault, because a healthy cluster also refuses requests during
    an election or above a rate limit.
    """
    if not isinstance(outcome, Exception):
        Failures.of_process.add_retried_status(http_status(outcome))
    elif is_outage_error(outcome):
        Failures.of_process.add_handled_error(outcome, Excuse.RETRIED)
    else:
        context = "world.retry caught this error, which is not an outage error"
        if name := unknown_class(outcome):
            context += f'. If it is one, give sim.system test={{"outage_errors": ["{name}"]}}'
        Failures.of_process.add_error(outcome, f"{context}:")


def record_poll(outcome: object) -> None:
    """Report an error in an `eventually` condition. It is tolerated, since the condition must still succeed."""
    if isinstance(outcome, Exception) and not isinstance(outcome, AssertionError):
        Failures.of_process.add_handled_error(outcome, Excuse.RETRIED)
