"""Checks of Raft's guarantees, based on the events that the servers record during a run.

The first two are Election Safety and State Machine Safety from figure 3 of the Raft paper.
The third is a liveness check. `properties/raft/test_raft.py` asserts all three.
"""

from typing import Final

from simharness import NS_PER_MS, CheckResult, Trace, check, unique_per_key

# How long the cluster may take to settle on a leader after the last fault.
_RECOVERY_NS: Final = 2_000 * NS_PER_MS


@check(safety=True)
def one_leader_per_term(run: Trace) -> CheckResult:
    """A term has at most one leader."""
    return unique_per_key(
        run.of_kind("BecameLeader"), key=lambda line: line.event["term"], value=lambda line: line.host
    )


@check(safety=True)
def same_commands_applied(run: Trace) -> CheckResult:
    """No two servers execute different commands at the same index of the log."""
    applied = run.of_kind("Applied")
    return unique_per_key(applied, key=lambda line: line.event["index"], value=lambda line: line.event["command"])


@check
def leader_stays(run: Trace) -> CheckResult:
    """No server starts an election while nothing disturbs the cluster, from two seconds after the last disturbance."""
    stable_from_ns = run.faults_end_ns + _RECOVERY_NS
    checked_events = [event for event in run.events if event.at_ns >= stable_from_ns]
    elections = [event for event in checked_events if event.kind == "ElectionStarted"]
    return CheckResult(len(checked_events), elections)
