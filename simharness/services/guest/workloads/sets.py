"""The set workload."""

from collections.abc import Sequence

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import (
    Workload,
    possible_arguments,
    successful,
    violation,
    with_argument,
)
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.checks.histories.totals import total_set


class Set(Workload):
    """In the end, each member has every acknowledged element, and none that was never added.

    A member may lag until the time for the recovery is over, so this suits eventually consistent stores too.
    The client class has these methods:

    - `add(value)` adds an integer.
    - `read_all()` returns a list or a set of the integers.

    Source: Jepsen's `set` workload.

    Example:
        >>> workload = sim.workloads.Set()
    """

    calls = (Call("add", ("value",)), Call("read_all", returns=list[int]))

    def step(self, client: RecordingClient) -> None:
        """Add a new element."""
        client.add(client.unique_value())

    def finish(self, client: RecordingClient) -> bool:
        """Read the set, and return whether it has every acknowledged element."""
        elements = set(client.read_all())
        return all(add.argument in elements for add in successful(client.history, "add"))

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Compare the last read of each client with the additions."""
        acknowledged = [add.argument for add in successful(history, "add")]
        attempted = possible_arguments(history, "add")
        last_reads = {read.client: read for read in successful(history, "read_all")}
        for read in last_reads.values():
            judgement = total_set(acknowledged, read.result, attempted=attempted)
            if judgement.outcome == "Fail":
                lost = [value for value in acknowledged if value not in read.result]
                unexpected = [value for value in read.result if value not in attempted]
                first = (lost or unexpected)[0]
                headline = "an acknowledged write is lost" if lost else "the set has an element that was not added"
                note = f"{headline} at {read.member} ({judgement.note})"
                return violation(note, *with_argument(history, "add", first), read)
        return Judgement("Pass", f"none of {len(acknowledged)} acknowledged elements is lost")
