"""The messages with which faults tell a host what has happened to its process."""

import msgspec


class WorkerExited(msgspec.Struct, frozen=True, gc=False):
    """This host's worker process exited (§6A.3). Only host kinds that accept `WorkerExit` receive it.

    Example:
        >>> class Agent(sim.Node):
        ...     def handle_notice(self, notice: sim.host.WorkerExited):
        ...         self.record("JobFailed", reason=notice.reason)
        >>> AGENT = sim.JsonKind("example:AGENT", Agent)
        >>> AGENT.accepts += (sim.fault.WorkerExit,)
        >>> show(AGENT, sim.fault.WorkerExit(at_ns=100 * MS, peer="a", reason="out of memory"))
        100 ms, a: {'kind': 'JobFailed', 'reason': 'out of memory'}
    """

    reason: str
    status_code: int | None = None
    signal: int | None = None


class ChildKilled(msgspec.Struct, frozen=True, gc=False):
    """Tells a host to kill a child process, for `ProcessExit.only_child`."""


class ProcessExited(msgspec.Struct, frozen=True, gc=False):
    """This host's process died, but its machine is up. Only host kinds that accept `ProcessExit` receive it.

    Example:
        >>> class Daemon(sim.Node):
        ...     def handle_notice(self, notice: sim.host.ProcessExited):
        ...         self.record("Crashed")
        ...         self.perform(sim.host.Halt())
        >>> DAEMON = sim.JsonKind("example:DAEMON", Daemon)
        >>> DAEMON.accepts += (sim.fault.ProcessExit,)
        >>> show(DAEMON, sim.fault.ProcessExit(at_ns=100 * MS, peer="a"))
        100 ms, a: {'kind': 'Crashed'}
        100 ms, a: {'kind': 'HostHalted'}
    """


class TerminationRequested(msgspec.Struct, frozen=True, gc=False):
    """This host's process received SIGTERM. Only host kinds that accept `ProcessSignal` receive it.

    Example:
        >>> class Member(sim.Node):
        ...     def handle_notice(self, notice: sim.host.TerminationRequested):
        ...         self.broadcast("leave")
        ...         self.perform(sim.host.Halt())
        ...
        ...     def on_leave(self, sender):
        ...         self.record("Left", peer=sender)
        >>> MEMBER = sim.JsonKind("example:MEMBER", Member)
        >>> MEMBER.accepts += (sim.fault.ProcessSignal,)
        >>> show(MEMBER, sim.fault.ProcessSignal(at_ns=100 * MS, peer="a"))
        100 ms, a: {'kind': 'HostHalted'}
        101 ms, b: {'kind': 'Left', 'peer': 'a'}
    """
