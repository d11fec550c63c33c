"""The built-in checks `linearizable` and `sequentially_consistent`.

Both turn a run's `Operation` events into a history, pass it to `linearizability.py`, and map the
offending operations back to events. An operation's `start` and `end` are indices into those events.
"""

from collections.abc import Callable

from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.linearizability import (
    MAX_STEPS,
    is_linearizable,
    is_sequentially_consistent,
)
from simharness.simulator.checks.histories.operations import EVENT, read_operations
from simharness.simulator.scenario.checks import CheckResult, Trace, check, tracked_result, undecided_result


@check(safety=True)
def linearizable(run: Trace, model: str = "register", max_steps: int = MAX_STEPS) -> CheckResult:
    """Each operation takes effect at one instant between its start and its end.

    `model` is `register`, `string`, `list`, `queue`, `lock`, or a custom `Model`, named as `module:NAME`.
    The verdict is Inconclusive if no read was answered, or if checking a key takes more than `max_steps`.

    This check reads the operations that commands and a `Client` record.

    Example:
        >>> class Register(Store):
        ...     assertions = (sim.linearizable,)
        >>> queue_check = sim.checks.with_parameters(sim.linearizable, model="queue")
    """
    return _judge_run(run, is_linearizable, model, max_steps)


@check
def sequentially_consistent(run: Trace, model: str = "register", max_steps: int = MAX_STEPS) -> CheckResult:
    """All clients see one order of operations, in which the operations of each client keep their order.

    This check allows stale reads. It takes the same parameters as `sim.linearizable`.

    Example:
        >>> class ReadsMayLag(Store):
        ...     assertions = (sim.checks.sequentially_consistent,)
    """
    return _judge_run(run, is_sequentially_consistent, model, max_steps)


def _judge_run(run: Trace, judge: Callable[..., Judgement], model: str, max_steps: int) -> CheckResult:
    events = run.of_kind(EVENT)
    operations = read_operations((event.host, event.event) for event in events)
    judgement = judge(operations, model, max_steps=max_steps)
    if judgement.outcome == "Inconclusive":
        return undecided_result(judgement.note, judgement.next_step)
    completed_count = sum(operation.is_ok for operation in operations)
    return tracked_result(completed_count, [events[index] for index in _evidence_indices(judgement)])


def _evidence_indices(judgement: Judgement) -> list[int]:
    """Return the indices of the events to cite, with the most important first."""
    operations = judgement.operations
    if not operations:
        return []
    starts = [operation.start for operation in operations]
    ends = [operation.end for operation in operations if operation.end is not None]
    in_run_order = sorted(starts + ends)
    # The last reply reveals the violation, and the first cited event gives the time of the failure.
    # The matching invocation comes second, because the terminal report shows only a few events.
    last_reply = in_run_order[-1]
    invocations = [operation.start for operation in operations if operation.end == last_reply]
    return list(dict.fromkeys([last_reply, *invocations, *in_run_order]))
