"""The register workload."""

import random
from collections.abc import Sequence

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import Workload, checked_keys
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.linearizability import MAX_STEPS, is_linearizable
from simharness.simulator.checks.histories.operations import Operation


class Register(Workload):
    """Reads, writes and compare-and-set of a few keys are linearizable.

    The client class has these methods:

    - `read(key)` returns the integer that was written, or None before the first write.
    - `write(key, value)` stores an integer.
    - `cas(key, expected, new)` is optional. It stores `new` if the key has the integer `expected`, and returns whether it did.
    - `delete(key)` is optional. Afterwards, `read` returns None.

    Args:
        keys: The keys. They must have no value at the start.
        max_steps: As for `sim.checks.is_linearizable`.

    Raises:
        InputError: If there is no key.

    Example:
        >>> workload = sim.workloads.Register(keys=["/x"])
    """

    calls = (
        Call("read", ("key",), returns=int | None),
        Call("write", ("key", "value")),
        Call("cas", ("key", "expected", "new"), returns=bool, is_optional=True),
        Call("delete", ("key",), is_optional=True),
    )
    allows_compaction = True

    def __init__(self, keys: Sequence[object] = ("x", "y"), *, max_steps: int = MAX_STEPS) -> None:
        self._keys = checked_keys(keys, "sim.workloads.Register")
        self._max_steps = max_steps

    def step(self, client: RecordingClient) -> None:
        """Read, write, or change the value that was just read. A write without a read may hide the loss of an earlier one."""
        key = random.choice(self._keys)
        action = random.choice(("read", "write", "replace", *("delete", "delete") * hasattr(client, "delete")))
        value = None if action == "write" else client.read(key)
        if action == "delete" and value is not None:
            client.delete(key)
        elif action == "replace" and value is not None and hasattr(client, "cas"):
            client.cas(key, value, client.unique_value())
        elif action != "read":
            client.write(key, client.unique_value())

    def finish(self, client: RecordingClient) -> bool:
        """Read each key. A linearizable read may never lag."""
        for key in self._keys:
            client.read(key)
        return True

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Check linearizability. A read without a result fits any order, so it is left out."""
        relevant = [operation for operation in history if operation.is_ok or operation.call != "read"]
        return is_linearizable(relevant, max_steps=self._max_steps)
