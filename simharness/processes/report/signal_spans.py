"""Works out how long a stop signal has lasted: until its program has exited."""

from collections.abc import Sequence
from typing import Final

from simharness.processes.shared.program_events import PROCESS_KINDS
from simharness.report.story.fault_spans import FaultSpan
from simharness.simulator.scenario.checks import Trace
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation

_SIGKILL: Final = 9


def with_exits(faults: Sequence[FaultSpan], trace: Trace, end_ns: int) -> list[FaultSpan]:
    """Return the faults of a run that ends at `end_ns`, with the span of each stop signal extended."""
    applied = trace.applied_mutations()
    return [
        _extend_to_exit(fault, applied, trace, end_ns) if fault.mutation and fault.mutation.begins_shutdown else fault
        for fault in faults
    ]


def _extend_to_exit(signal: FaultSpan, applied: Sequence[Mutation], trace: Trace, end_ns: int) -> FaultSpan:
    """Extend the span of a stop signal until the program exits, because the restart waits for the exit.

    The label also says if the program never exited, or had to be killed.
    """
    if not any(peer.id == signal.peer and peer.kind in PROCESS_KINDS for peer in trace.scenario.peers):
        return signal

    started_ns = 0  # the peer's last boot before the signal
    exit_signals: dict[int, int | None] = {}  # by the time of the exit
    for mutation in applied:
        if isinstance(mutation, PeerKill) and mutation.peer == signal.peer:
            exit_signals[mutation.at_ns] = None
        elif isinstance(mutation, PeerResurrect) and mutation.peer == signal.peer and mutation.at_ns <= signal.start_ns:
            started_ns = max(started_ns, mutation.at_ns)
    for event in trace.of_kind("ProgramEnded"):
        if event.host == signal.peer:
            exit_signals[event.at_ns] = event.event.get("signal")

    exit_ns = min((at_ns for at_ns in exit_signals if at_ns > started_ns), default=None)
    if exit_ns is None:
        return signal._replace(label=f"{signal.label}, no exit", end_ns=end_ns)
    label = signal.label
    if exit_ns > signal.start_ns and exit_signals[exit_ns] == _SIGKILL:
        label += ", then SIGKILL"
    return signal._replace(label=label, end_ns=max(signal.end_ns, exit_ns))
