"""Checks of Raft: what its paper promises, judged from the events of a run."""

from simharness import NS_PER_MS, CheckResult, Event, Trace, check, unique_per_key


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
    quiet_ns = run.faults_end_ns + 2_000 * NS_PER_MS
    late: list[Event] = [line for line in run.events if line.at_ns >= quiet_ns]
    return CheckResult(len(late), [line for line in late if line.kind == "ElectionStarted"])
