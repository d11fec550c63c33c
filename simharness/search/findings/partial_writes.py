"""Recognises a partial write: a fault separates two writes that belong together, and only the first one lasts."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from simharness.search.findings.call_frames import stack_of
from simharness.search.findings.proof import general_name, proof_step, write_action
from simharness.search.findings.trial_log import Call, TrialLog, table_name
from simharness.search.trial_cause import Anomaly, Cause, ProofStep
from simharness.simulator.process_formats.origins import CodeLine

_FAULT_ACTIONS: Final = {
    "crash": "crashes",
    "crash_before": "crashes",
    "lose_reply": "loses the reply",
    "lose_request": "loses its connection",
}


def partial_write(log: TrialLog) -> Cause | None:
    """Return the cause if the log shows both a write that was committed before the fault, and work left undone."""
    faulted = log.faulted_call
    if faulted is None or log.fault is None or log.fault.kind not in _FAULT_ACTIONS:
        return None
    peer = faulted.request.client
    own_calls = [call for call in log.calls if call.request.client == peer]
    until_fault = own_calls[: own_calls.index(faulted) + 1]
    committed = [call for call in until_fault if call.has_effect and call.table]
    later_writes = [call for call in own_calls[len(until_fault) :] if call.has_effect]
    if not committed:
        return None
    undone = _undone_work(log, committed, later_writes)
    if undone is None:
        return None

    columns = log.differing_columns
    first = committed[0]
    steps = [
        proof_step(call, f"{write_action(call)} (committed)", columns) for call in dict.fromkeys([first, committed[-1]])
    ]
    if faulted.is_write and faulted.committed_ns is None:
        steps.append(proof_step(faulted, f"{write_action(faulted)} (not committed)", columns))
    steps.append(ProofStep(sender="", action=f"{peer} {_FAULT_ACTIONS[log.fault.kind]}"))
    steps.append(undone)

    if all(call.is_sql for call in (*committed, *later_writes, faulted)):
        fix = "make these writes in one transaction."
    else:
        fix = "write in one transaction, and reach other systems from an outbox table or an idempotent job."
    request = log.request_names[0] if log.request_names else first.sender
    return Cause(
        anomaly=Anomaly.PARTIAL_WRITE,
        table=general_name(first),
        request=request,
        title=f"Partial write in {request}",
        proof=tuple(steps),
        line_to_fix=_line_in_common_function(first, faulted),
        usual_fix=fix,
    )


def _undone_work(log: TrialLog, committed: Sequence[Call], later_writes: Sequence[Call]) -> ProofStep | None:
    """Return evidence that the fault has cut the work short. Without it, complete work may have been repeated."""
    written = {call.table for call in log.calls if call.has_effect}  # a worker or a replica may do the rest
    retries = [*log.http_requests][1:]
    last_sender = retries[-1] if retries else committed[-1].sender
    for row in log.differences:
        if row.expected is not None and table_name(row.table) not in written:
            return ProofStep(sender=last_sender, action=f"never writes {row.table}")

    differing_tables = {table_name(row.table) for row in log.all_differences}
    has_leftovers = any(call.table in differing_tables for call in committed)
    if has_leftovers and (call := _next_write_of_retry(committed, later_writes)):
        return proof_step(call, f"starts over, and also {write_action(call)}", log.differing_columns)

    missing = next((row for row in log.differences if row.actual is None), None)
    if missing is None:
        return None
    return ProofStep(sender=last_sender, action=f"leaves out a row of {missing.table}")


def _next_write_of_retry(committed: Sequence[Call], later_writes: Sequence[Call]) -> Call | None:
    """Return the first write that a retry adds after it has repeated a committed write."""
    unrepeated = Counter(map(write_action, committed))
    has_started_over = False
    for call in later_writes:
        if unrepeated[write_action(call)]:
            unrepeated[write_action(call)] -= 1
            has_started_over = True
        elif has_started_over:
            return call
    return None


def _line_in_common_function(first: Call, last: Call) -> CodeLine | None:
    """Return the line of the first write in the innermost function that also sends the last call."""
    for frame, other in zip(stack_of(first.request), stack_of(last.request), strict=False):
        if frame != other:
            return frame if (frame.file, frame.function) == (other.file, other.function) else first.line
    return first.line
