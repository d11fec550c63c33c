"""What the host kinds of programs and executables share: settings, their checks, events and faults.

Each of the two host kinds extends `ProcessConfig` to define the schema of a peer's `kind_config`.
"Real" paths refer to the machine that runs the simulation.
"""

import os
import re
import sys
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal, get_args

import msgspec

from simharness.processes.faults.delays import PROGRAM_STALLED, PROGRAM_SYNC_DELAYED, Stall
from simharness.processes.faults.sockets import ConnectionFault, DnsDelay, DnsFailure
from simharness.processes.host.log_events import check_log_events
from simharness.processes.host.packets import PacketCodec
from simharness.processes.shared.env_files import changed_file_notes
from simharness.processes.shared.exits import DECLARATION
from simharness.processes.shared.module_search import extend_search_path
from simharness.processes.shared.program_events import (
    PROGRAM_DATA_LOST,
    PROGRAM_FILES_UNSEEN,
    PROGRAM_GOAL,
    PROGRAM_PRINTED,
    PROGRAM_REFUSAL_REPEATED,
    PROGRAM_WAITING,
    PROGRAM_WORKER,
    PROGRAM_WRITE_REFUSED,
)
from simharness.simulator.disk.interface import Disk
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.simulator.hosts.kind import Kind, PeerFacts
from simharness.simulator.scenario.faults.disks import DiskFault
from simharness.simulator.scenario.faults.peers import (
    ClockFault,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
)
from simharness.support.run_context.source_watch import require_same_sources


class EnvFile(msgspec.Struct):
    """A real file with lines `NAME=value`."""

    path: str
    fingerprint: str = ""
    """Identifies the content at the time the scenario was saved. If empty, a replay reports no change."""


class ProcessConfig(msgspec.Struct):
    """The `kind_config` fields that mean the same for programs and executables."""

    env: dict[str, str] = {}
    """Environment variables."""
    env_files: list[EnvFile] | None = None
    """Files with more variables, read when the peer starts. `env` takes precedence."""
    preload: list[str] = []
    """Modules to import once for all peers, besides the installed modules that are preloaded automatically."""
    shares_imports: bool | None = None
    """False makes the peer import all modules itself, which is slower. A search sets that if a shared import is stale."""
    python_path: list[str] = []
    """Real directories in which the peer looks for Python modules first."""
    writable: list[str] = []
    """Real files and directories that the peer may change."""
    thread_order: Literal["first", "drawn"] = "first"
    """Which thread runs next: the one that has waited longest, or a random one."""
    power_loss: bool = False
    """Whether a kill acts as a power loss, which discards unsynced data and directory entries."""
    decoder: str = ""
    """A `module:function` that describes the peer's traffic in reports, or returns None if it cannot."""
    log_events: list[dict[str, str | int | bool | list[str]]] | None = None
    """Rules that turn log lines into events. Each has a `pattern` with named groups, a `kind`, and constant fields."""
    tolerate: list[str] = []
    """Failures that do not fail the run, such as `ConnectionError` with its subclasses, or `exit status 3`."""
    outage_errors: list[str] | None = None
    """More exception classes (with subclasses) and exits that an outage explains, such as `shop.GatewayDown` or `exit status 3`."""
    turn_seconds: Annotated[int, msgspec.Meta(ge=1, le=3600)] = 60
    """How long a thread may compute in real time without waiting."""
    max_busy_calls: Annotated[int, msgspec.Meta(ge=1)] = 250_000
    """The maximum burst of system calls. The allowance refills by 2% per virtual second."""
    forwarded_ports: dict[str, list[Annotated[int, msgspec.Meta(ge=1, le=65_535)]]] | None = None
    """Maps other peers to the TCP ports of theirs that this peer can reach at `localhost`."""


class ProcessKind(Kind):
    """A kind whose hosts are real processes on a simulated machine."""

    initial_states = ("ready",)
    codec = PacketCodec()
    ticks = False
    always_rebuilt = True
    live_process = None
    is_external = True
    records_halt = True
    event_kinds: tuple[str, ...] = (
        PROGRAM_PRINTED,
        "ProgramLogged",
        PROGRAM_FAILED,
        PROGRAM_GOAL,
        PROGRAM_ERROR_TOLERATED,
        PROGRAM_REFUSAL_REPEATED,
        PROGRAM_WAITING,
        PROGRAM_WORKER,
        PROGRAM_STALLED,
        PROGRAM_SYNC_DELAYED,
        PROGRAM_DATA_LOST,
        PROGRAM_WRITE_REFUSED,
        PROGRAM_FILES_UNSEEN,
        "ProgramEnded",
        "ProgramSocketFault",
        "ProgramChildKilled",
    )
    records_other_events = True
    accepts = (
        PeerKill,
        PeerResurrect,
        PeerPause,
        PeerSlow,
        ProcessExit,
        ProcessSignal,
        ClockFault,
        Stall,
        DnsFailure,
        DnsDelay,
        *get_args(ConnectionFault),
    )

    def changed_inputs(self, config: Mapping[str, Any]) -> list[str]:
        """Name the files of variables that have changed."""
        return changed_file_notes(config)

    def env_files(self, config: Mapping[str, Any]) -> list[str]:
        """Return the paths of the files of variables."""
        return [file["path"] for file in config.get("env_files") or ()]

    if sys.platform == "linux":
        accepts += (DiskFault,)

    def end_run(self, disk: Disk) -> None:
        """Refuse the run if a file that its processes have read has changed."""
        del disk
        require_same_sources()


def check_shared_settings(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each wrong entry of `python_path`, `writable`, `outage_errors` and `log_events`.

    As a side effect, add the valid `python_path` entries to the module search path.
    """
    for index, path in enumerate(config["python_path"]):
        if os.path.isdir(path):  # noqa: PTH112  # never raises, whatever the string
            extend_search_path([path])
        else:
            yield f"python_path[{index}]", f"there is no directory {path!r}. Run the file from where its test ran"
    for index, path in enumerate(config["writable"]):
        # The path must exist, because Landlock grants rights to files, not to names.
        if not os.path.exists(path):  # noqa: PTH110  # never raises, whatever the string
            yield f"writable[{index}]", f"there is no file or directory {path!r}. Create it before the run"
    for index, name in enumerate(config.get("outage_errors") or ()):
        if not re.fullmatch(r"[\w-]+(\.[\w<>-]+)+", name) and not DECLARATION.fullmatch(name):
            rule = "must name a class with its module, as in `shop.payments.GatewayDown`, or an exit, as in `exit status 3`"
            yield f"outage_errors[{index}]", rule
    yield from check_log_events(config)


def check_forwarded_ports(config: Mapping[str, Any], facts: PeerFacts) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each entry of `forwarded_ports` that names no other peer, or repeats a port."""
    owners: dict[int, str] = {}
    for peer, ports in config.get("forwarded_ports", {}).items():
        if peer == facts.id or peer not in facts.peer_ids:
            yield f"forwarded_ports.{peer}", "the key must be the id of another peer"
        for port in ports:
            if port in owners:
                yield f"forwarded_ports.{peer}", f"port {port} is already forwarded to {owners[port]}"
            owners[port] = peer
