"""What the orchestrator remembers about one peer of a service test, across restarts.

The engine creates a new *host* for each process of a peer, but the `Replica` lasts for the whole run.
The orchestrator moves it through these states:

    WAITING -> DOWN                  the test asks for the peer to start
    DOWN -> RUNNING                  its host starts
    RUNNING -> STOPPING              it gets a stop signal
    RUNNING or STOPPING -> DOWN      its process ends, and will be restarted
        ... -> EXITED or FAILED      its process ends, and the restart policy leaves it off
    any state but WAITING -> DOWN    the engine closes its host

An error is *excused* if an injected fault explains it, such as a refused connection while the
database is down. An error's *signature* identifies it across events.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from simharness.processes.outages import MAX_SHORT_NS, as_lost_worker
from simharness.processes.shared.program_events import IS_EXIT, PROGRAM_WAITING, PROGRAM_WORKER, WorkerState
from simharness.services.shared.service_table import RestartPolicy
from simharness.services.shared.world_requests import ReplicaState
from simharness.support.units import U63_MAX


class ProcessEnd(NamedTuple):
    """The exit of a peer's command."""

    at_ns: int
    cause: str
    lines: range
    """The indices of that process's lines in `Replica.output`."""


class Replica:
    """The state of one peer, including the test peer. Unlike a host, it survives restarts.

    While the state is STOPPING, the last period in `shutdowns` is the current shutdown. An open
    period ends at `U63_MAX`.
    """

    def __init__(self, restart: RestartPolicy, state: ReplicaState) -> None:
        self.restart = restart
        self.state = state
        self.host: Any = None
        """The latest unwrapped host."""
        self.output: list[str] = []
        self.started_at_line = 0
        """The index in `output` at which the latest process's lines begin."""
        self.starting_until_ns = 0
        """The end of the latest process's start: its first reply, or ten seconds without one."""
        self.excused: dict[str, Mapping[str, Any]] = {}
        """The failures that an outage explains, by signature."""
        self.dead_workers: list[str] = []
        """The keys in `excused` of errors that killed a long-lived thread or task that has not been
        replaced."""
        self.shutdowns: list[range] = []
        """The times from each stop signal to the end of its process, in nanoseconds."""
        self.started_ns = 0
        """When its process last started, or lost a child."""
        self.disk_started_ns = 0
        """When it first started on its current disk."""
        self.exits: list[ProcessEnd] = []
        """The ends of its processes, apart from those by a power cut."""
        self.exit_error = ""
        """The error with which its latest process ends, if it has reported one."""
        self.replies_ns: list[int] = []
        """When it has sent data to the test peer."""
        self.needs_new_disk = False
        self.rejoin_env: Mapping[str, str] | None = None
        """The variables that it has since its disk was replaced. None if it has its first disk."""
        self.new_program = ""
        """The program that has replaced the first word of its command, if any."""

    def with_changes(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings of its next process, given those of the scenario."""
        changed = dict(config)
        if self.new_program:
            changed["command"] = [self.new_program, *config["command"][1:]]
        if self.rejoin_env:
            changed["env"] = config["env"] | self.rejoin_env
        return changed

    def begin_process(self, now_ns: int) -> None:
        """Note that its host starts."""
        self.state = ReplicaState.RUNNING
        self.started_at_line = len(self.output)
        self.starting_until_ns = now_ns + MAX_SHORT_NS
        self.started_ns = now_ns
        self.exit_error = ""
        if self.needs_new_disk:
            self.disk_started_ns = now_ns
            self.needs_new_disk = False

    def note_exit(self, event: Mapping[str, Any], now_ns: int) -> None:
        """Follow the events that say how its process ends."""
        if IS_EXIT in event:
            self.exit_error = str(event.get("crash") or event.get("error")).partition("\n")[0]
        elif event["kind"] == "ProgramEnded":
            status = f"status {event['status']}" if "status" in event else f"signal {event.get('signal')}"
            self.exits.append(
                ProcessEnd(now_ns, self.exit_error or status, range(self.started_at_line, len(self.output)))
            )

    def with_shutdown(self, event: Mapping[str, Any], now_ns: int) -> Mapping[str, Any]:
        """If a slow shutdown is in progress, add its duration to the event that shows where the process waits."""
        if event["kind"] != PROGRAM_WAITING or self.state is not ReplicaState.STOPPING:
            return event
        stopping_ns = now_ns - self.shutdowns[-1].start
        return {**event, "stopping_ns": stopping_ns} if stopping_ns > MAX_SHORT_NS else event

    def begin_shutdown(self, now_ns: int) -> None:
        """Note a stop signal. The process may still look ready, but its restart is yet to come."""
        self.state = ReplicaState.STOPPING
        self.shutdowns.append(range(now_ns, U63_MAX))

    def end_shutdown(self, now_ns: int) -> None:
        """Close any open shutdown period, because the process has exited or was killed."""
        self.shutdowns = [range(period.start, min(period.stop, now_ns)) for period in self.shutdowns]

    def track_workers(self, event: Mapping[str, Any], *, has_test_returned: bool) -> dict[str, Any] | None:
        """Update `dead_workers`, and return a failure if the event shows that a worker is gone for good.

        A worker is a long-lived thread or task. An outage excuses its error, but not its loss.
        """
        lost_signature = None
        if event["kind"] == PROGRAM_WORKER and (signature := event["signature"]) in self.excused:
            if event["state"] == WorkerState.DIED:
                self.dead_workers.append(signature)
            elif event["state"] == WorkerState.REPLACED and signature in self.dead_workers:
                self.dead_workers.remove(signature)
            elif event["state"] == WorkerState.LOST and has_test_returned:
                lost_signature = signature  # a process that ends earlier may be restarted
        elif event["kind"] == "ProgramEnded" and self.state is ReplicaState.EXITED:
            lost_signature = next(iter(self.dead_workers), None)
        return None if lost_signature is None else as_lost_worker(self.excused[lost_signature])
