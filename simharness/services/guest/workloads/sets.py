"""The set workload."""

import random
from collections.abc import Sequence

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import (
    Workload,
    deletable_values,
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
    - `delete(value)` is optional. It removes an element, which no member may have in the end.

    Source: Jepsen's `set` workload.

    Example:
        >>> workload = sim.workloads.Set()
    """

    calls = (Call("add", ("value",)), Call("read_all", returns=list[int]), Call("delete", ("value",), is_optional=True))
    allows_compaction = True

    def step(self, client: RecordingClient) -> None:
        """Add a new element, or sometimes delete one."""
        if hasattr(client, "delete") and not random.randrange(4) and (values := deletable_values(client, "add")):
            client.delete(random.choice(values))
        else:
            client.add(client.unique_value())

    def finish(self, client: RecordingClient) -> bool:
        """Read the set, and return whether it shows every acknowledged change."""
        elements = set(client.read_all())
        history = client.history
        deleted = [delete.argument for delete in successful(history, "delete")]
        return elements.issuperset(_required_values(history)) and elements.isdisjoint(deleted)

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Compare the last read of each client with the additions."""
        acknowledged = _required_values(history)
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
            for delete in successful(history, "delete"):
                if delete.argument in read.result:
                    return violation(f"a deleted element is still at {read.member}", delete, read)
        return Judgement("Pass", f"none of {len(acknowledged)} acknowledged elements is lost")


def _required_values(history: Sequence[Operation]) -> list[int]:
    deleted = set(possible_arguments(history, "delete"))
    return [add.argument for add in successful(history, "add") if add.argument not in deleted]
