"""The protocol between a test's `World` and the orchestrator, and the fault kinds that both know.

`World` runs inside the simulated test peer, and sends these requests with `peer_channel.call`. The
orchestrator supervises the run from the engine's process, and answers in `Orchestrator._serve`. It
forwards the requests that a plugin has defined to its `Conductor`.

To add a request, subclass `WorldCall`, and handle the class in `_serve`.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import msgspec

from simharness.processes.faults.delays import SlowDisk, Stall
from simharness.processes.faults.sockets import ConnectionDrop, ConnectionReset, DnsDelay, DnsFailure
from simharness.services.shared.operator_faults import OperatorAction, Upgrade
from simharness.services.shared.service_table import WorkloadPace
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.network import (
    BandwidthDrop,
    DuplicateBurst,
    LatencySpike,
    LossBurst,
    OneWayCut,
    Partition,
    RelayBuffer,
)
from simharness.simulator.scenario.faults.peers import (
    ClockDrift,
    ClockOffset,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
    Restart,
)
from simharness.simulator.scenario.mutations import Mutation

REQUEST: Final = "WorldRequest"
"""The event kind of a log record that carries a request. Such events do not appear in the run's trace.

Its fields are `request`, and the UDP `port` at which the caller waits for the reply. Each call has its own port.
"""
CHECK: Final = "world.check_consistency"
"""The name of the consistency check in error messages."""


class WorldCall(msgspec.Struct, frozen=True, tag=True):
    """The base of all requests."""


def read_request(fields: Mapping[str, Any]) -> WorldCall:
    """Decode the `request` of a log record. Its tag is the name of its class."""
    (request_class,) = [each for each in WorldCall.__subclasses__() if each.__name__ == fields["type"]]
    return msgspec.convert(fields, request_class)


class GetTest(WorldCall, frozen=True):
    """Asks for the scenario's `[test]` table, without per-example fields such as the arguments and seed."""


class BeginExample(WorldCall, frozen=True):
    """Ends the startup that examples share, switches to this example's seed, and asks for its `ExampleInputs`."""


class ExampleInputs(msgspec.Struct, frozen=True):
    """The reply to `BeginExample`."""

    arguments: dict[str, str]
    pace: WorkloadPace
    """Its `work_ns` is always 0, so that runs of different lengths can share snapshots."""
    has_own_length: bool
    """Whether the scenario has a `work_ns`. `AwaitEndOfWork` then waits for it."""
    check_block: str
    """See `check_block_reference`."""
    raised_limit: str = ""
    """The option that a workload raises for its recovery. A report uses it to test whether that limit was the cause."""


class AwaitEndOfWork(WorldCall, frozen=True):
    """Is answered once the latest block has been open for the scenario's `work_ns`."""


class StartPeer(WorldCall, frozen=True):
    """Starts a replica for the first time."""

    peer: str


class GetStatus(WorldCall, frozen=True):
    """Asks for the `ReplicaStatus` of a replica."""

    peer: str
    text: str
    """The text to look for in its output since its last start."""


class GetOutput(WorldCall, frozen=True):
    """Asks for the lines that a replica has printed and logged."""

    peer: str


class GetEvents(WorldCall, frozen=True):
    """Asks for the events of one kind so far."""

    kind: str


class Inject(WorldCall, frozen=True):
    """Applies a fault now, unless it has mistakes. The reply is an `Injection`."""

    fault: dict[str, Any]
    """As `as_table` gives it."""


class Injection(msgspec.Struct, frozen=True):
    """The reply to `Inject`."""

    at_ns: int
    mistakes: list[tuple[str, str]]
    """Each is a field and the rule that it breaks."""


class NameFault(WorldCall, frozen=True):
    """Asks for the `FaultName` of a user's class. From then on, its faults are sent to the UDP port `port`."""

    module: str
    name: str
    file: str | None
    port: int


class FaultName(msgspec.Struct, frozen=True):
    """The reply to `NameFault`: the kind of the class, or why it is not a valid fault."""

    kind: str = ""
    mistake: str = ""


class EndFault(WorldCall, frozen=True):
    """Says that `apply` of one of the user's faults has ended, and whether it has disturbed the system.

    It omits the fault's own fields. Requests travel as events, in which strings that look like addresses are masked.
    """

    kind: str
    peer: str
    at_ns: int
    has_effect: bool


class CountSentFaults(WorldCall, frozen=True):
    """Asks how many of the user's faults have been sent to the test peer."""


StopsPeer = PeerKill | ProcessSignal
"""If the test injects such a fault, its peer stays off, as after `docker stop`. A crash follows the restart policy."""
StartsPeer = PeerResurrect | Restart
"""The faults with which the test starts such a peer again."""


class GetFaultTimeLeft(WorldCall, frozen=True):
    """Asks how many nanoseconds remain until the search's faults have been over for `after_ns`; at least 0."""

    after_ns: int = 0


class GetExtraTime(WorldCall, frozen=True):
    """Asks by how many nanoseconds long outages extend a timeout that started `elapsed_ns` ago."""

    elapsed_ns: int


class GetFaultPeriods(WorldCall, frozen=True):
    """Asks for the `FaultPeriod` of each fault so far. `now_ns` is the time on the caller's clock, which the reply uses."""

    now_ns: int


class FaultPeriod(msgspec.Struct, frozen=True):
    """When a fault was active, and which peers it took out of the system."""

    start_ns: int
    end_ns: int
    sides: list[list[str]]
    """The system must do without one of these groups. A crash has one, and a cut two. A fault that is no outage has none."""


class GetUptime(WorldCall, frozen=True):
    """Asks for the `Uptime` of a replica."""

    peer: str


class Uptime(msgspec.Struct, frozen=True):
    """The reply to `GetUptime`."""

    of_process_ns: int
    """The time since the replica last started, or lost a child process."""
    of_disk_ns: int
    """The time since it started on its current disk."""


class GetCondition(WorldCall, frozen=True):
    """Asks for the `Condition` of a replica from `since_ns` to `now_ns`. All times, also the reply's, are on the caller's clock."""

    peer: str
    since_ns: int
    now_ns: int


class Condition(msgspec.Struct, frozen=True):
    """The reply to `GetCondition`."""

    outage: str
    """Why the replica could not serve, as in `has exited 3 times`. Empty if its process has run all the time."""
    last_output: list[str]
    """What it printed before its latest exit, if there is an outage."""
    listening: str
    """Where it listens, as in `listens on 0.0.0.0:80`."""
    replies_ns: list[int]
    """When it has sent data to the test peer."""


class GetStartNotes(WorldCall, frozen=True):
    """Asks for the lines that may explain why a replica is not ready, apart from its output."""

    peer: str


class GetExitOnRemoval(WorldCall, frozen=True):
    """Asks for the error of a replica that only its replacement has excused so far. The reply is empty if there is none."""

    peer: str


class ReplaceDisk(WorldCall, frozen=True):
    """Lets a replica that is down start on a new disk. From then on, it has the additional variables `env`."""

    peer: str
    env: dict[str, str]


class HasDeadWorkers(WorldCall, frozen=True):
    """Asks whether an outage has ended a long-lived thread or task of a service that is not replaced yet."""


class ReadSqlite(WorldCall, frozen=True):
    """Copies the SQLite files of a replica, or asks for their changes since the copy with the number `since`."""

    peer: str
    since: int | None


class GetMore(WorldCall, frozen=True):
    """Asks for the next datagram of a long reply."""


class ReplicaState(StrEnum):
    """The state of a replica."""

    WAITING = "waiting"
    """The test has not started it yet."""
    RUNNING = "running"
    STOPPING = "stopping"
    """It has got its stop signal, and has not ended yet."""
    DOWN = "down"
    """It does not run now, and may start again."""
    EXITED = "exited"
    """It has ended with status 0, and its restart policy leaves it off."""
    FAILED = "failed"
    """It has ended with a nonzero status or a signal, and its restart policy leaves it off."""


class ReplicaStatus(msgspec.Struct, frozen=True):
    """The reply to `GetStatus`."""

    state: ReplicaState
    has_printed: bool
    """Whether the replica has printed `GetStatus.text` since its last start."""
    is_computing: bool
    """Whether the replica is busy, rather than waiting for input or a timer."""
    listening: tuple[tuple[str, int], ...]
    """The address and the port of each of its listening TCP sockets."""


_DEFAULT_CLASSES: Final = (
    *(Restart, ProcessExit, PeerPause, Partition, LatencySpike, ConnectionReset, ConnectionDrop),
    *(Stall, ProcessSignal, OneWayCut, RelayBuffer, SlowDisk),
)
DEFAULT_FAULTS: Final = tuple([cls.kind for cls in _DEFAULT_CLASSES])
"""The kinds that every correct system must survive, in the order in which a search draws them."""
BLOCK_FAULTS: Final[tuple[type[Mutation], ...]] = (
    *_DEFAULT_CLASSES,
    *(PeerSlow, LossBurst, DuplicateBurst, BandwidthDrop, DnsFailure, DnsDelay, ClockOffset, ClockDrift),
    *(DiskCrash, DiskFull, DiskSyncFailure, DiskCorruption, OperatorAction, Upgrade),
)
"""Our faults that `World.faults` can inject."""
