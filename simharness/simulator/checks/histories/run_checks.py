"""Consistency checks of the operations that clients record in a run. `checks.histories` has the algorithms."""

from collections.abc import Callable

from simharness.simulator.checks.histories.linearizability import (
    MAX_STEPS,
    Judgement,
    is_linearizable,
    is_sequentially_consistent,
)
from simharness.simulator.checks.histories.operations import EVENT, read_operations
from simharness.simulator.scenario.checks import CheckResult, Trace, check, tracked_result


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
        return tracked_result(0, ())
    indices = sorted(index for cited in judgement.operations for index in (cited.start, cited.end) if index is not None)
    # The last answer shows the violation, so it is the time of the failure. Its call comes next: a terminal shows few lines.
    first = indices[-1:] + [cited.start for cited in judgement.operations if cited.end == indices[-1]]
    return tracked_result(
        sum(operation.end is not None for operation in operations),
        [events[index] for index in dict.fromkeys(first + indices)],
    )
