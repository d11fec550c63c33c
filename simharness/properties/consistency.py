"""Consistency checks of the operations that clients record. `assertions.histories` has the algorithms."""

from collections.abc import Callable, Sequence

from simharness.checks.histories import consistency
from simharness.checks.histories.consistency import Judgement
from simharness.checks.histories.models import MODELS, Model
from simharness.checks.histories.operations import EVENT, Operation, read_operations
from simharness.model.checks import CheckResult, Trace, check
from simharness.model.code_reference import load_reference


@check(safety=True)
def linearizable(run: Trace, model: str = "register") -> CheckResult:
    """Each operation takes effect at one instant between its start and its end.

    `model` is `register`, `queue`, `lock`, or a `Model` of your own, named as `module:NAME`.
    """
    return _find(run, model, consistency.linearizable)


@check
def sequentially_consistent(run: Trace, model: str = "register") -> CheckResult:
    """All clients see one order of operations, in which the operations of each client keep their order."""
    return _find(run, model, consistency.sequentially_consistent)


def _find(run: Trace, name: str, judge: Callable[[Sequence[Operation], Model], Judgement]) -> CheckResult:
    model: Model = MODELS[name] if name in MODELS else load_reference(name)
    events = run.of_kind(EVENT)
    operations = read_operations((event.host, event.event) for event in events)
    judgement = judge(operations, model)
    if judgement.outcome == "Inconclusive":
        return CheckResult(0, ())
    indices = sorted(index for cited in judgement.operations for index in (cited.start, cited.end) if index is not None)
    # The last answer shows the violation, so it is the time of the failure. Its call comes next: a terminal shows few lines.
    first = indices[-1:] + [cited.start for cited in judgement.operations if cited.end == indices[-1]]
    # Operations without an answer fit any order. So a dead server leaves nothing to judge.
    return CheckResult(
        sum(operation.end is not None for operation in operations),
        [events[index] for index in dict.fromkeys(first + indices)],
    )
