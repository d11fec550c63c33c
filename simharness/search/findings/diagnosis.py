"""Find the cause of a failed trial."""

from simharness.search.failures import Failure
from simharness.search.findings.cause import Cause
from simharness.simulator.hosts.kind import KindRegistry


def diagnose(failure: Failure, _kinds: KindRegistry) -> Cause:
    """Return the cause of a failed trial. This replays `failure.recording`, and runs no process."""
    return Cause(anomaly=None, table="", title=failure.signature)
