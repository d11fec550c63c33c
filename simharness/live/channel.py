"""The messages between a process of a live run and its coordinator, over the standard input and output of the process.

Each process runs one peer or relay, called its subject. A message is a line of JSON. The exchange is:

1. The coordinator sends `SetupCommand`, and the process answers with `ReadyReport`.
2. The coordinator sends `StartCommand`, and nothing after that.
3. The process sends reports as things happen, and ends with `FinalReport` or `FailureReport`
   unless it is killed.

A process also exits as soon as the coordinator's end of the pipe closes.
"""

import os
from functools import cache
from typing import Any, BinaryIO, Literal, TypeVar

import msgspec

from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.resolved import read_resolved

ActivityKind = Literal["tick", "timer", "slow", "received", "failed", "sent"]

_read_once = cache(read_resolved)


class SetupCommand(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The configuration of a process."""

    scenario_toml: str
    """The resolved scenario."""
    subject: str
    """The peer or relay that this process runs."""
    instance: int
    """0 for the first process of a peer. It grows by one with each restart."""
    address: str
    """The loopback address that every socket of the run is bound to."""
    ports: dict[str, int]
    """Port of each peer and relay."""
    socket_fd: int
    """The inherited socket of the subject. It is already bound."""
    key: bytes
    """Key of the signature that ends each datagram of this run."""
    disks: str
    """The directory with a disk for each peer. It outlives the processes."""
    tap: bool
    """Whether to report every input of the host and every frame."""

    @property
    def scenario(self) -> Scenario:
        """The scenario."""
        return _read_once(self.scenario_toml)


class StartCommand(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Starts the run, or this instance of the subject. All times except `start_ns` count from the start of the run."""

    start_ns: int
    """The common start of all processes, on the monotonic clock of the machine."""
    instance_start_ns: int = 0
    drop_sent_before_ns: int = 0
    """Messages that were sent earlier are dropped, because they were for an earlier instance."""


class ReadyReport(msgspec.Struct, frozen=True, tag=True):
    """The process is ready and waits for `StartCommand`."""


class EventReport(msgspec.Struct, frozen=True, tag=True):
    """One event line of the bundle."""

    at_ns: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]


class SnapshotReport(msgspec.Struct, frozen=True, tag=True):
    """One snapshot of the subject."""

    at_ns: int
    kind_tag: str
    snapshot: bytes


class ActivityReport(msgspec.Struct, frozen=True, tag=True):
    """One input of a host, or one frame that it sent. Inputs other than frames are only reported if the run has a `tap`.

    `other` is the peer at the other end of a frame or of a failed send.
    """

    at_ns: int
    host_id: str
    kind: ActivityKind
    other: str = ""
    frame: bytes = b""
    """The bytes after the envelope. For other inputs: the reason of a failed send, the token of a timer, or the slowdown factor."""
    sent_at_ns: int = 0
    """When a received frame was sent."""


class TickReport(msgspec.Struct, frozen=True, tag=True):
    """A tick of the subject begins, and the next one is due at `next_ns`."""

    at_ns: int
    next_ns: int


class HaltReport(msgspec.Struct, frozen=True, tag=True):
    """The subject has halted. Its process continues."""

    at_ns: int


class FailureReport(msgspec.Struct, frozen=True, tag=True):
    """The process cannot continue."""

    rule: str
    detail: str
    at_ns: int


class FinalReport(msgspec.Struct, frozen=True, tag=True):
    """The run is over, and this is the last report."""

    foreign_datagrams: int
    """Number of datagrams that did not belong to this run. They were dropped."""


_Command = TypeVar("_Command", SetupCommand, StartCommand)

NodeReport = (
    ReadyReport | EventReport | SnapshotReport | ActivityReport | TickReport | HaltReport | FailureReport | FinalReport
)
"""A message from a process to its coordinator."""


def encode_message(value: msgspec.Struct) -> bytes:
    """Return the encoded message."""
    return msgspec.json.encode(value) + b"\n"


def write_all(fd: int, data: bytes) -> None:
    """Write all data immediately, without a buffer, so that nothing is lost when this process is killed.

    Raises:
        BrokenPipeError: If the other end is closed.
    """
    while data:
        data = data[os.write(fd, data) :]


def read_command(file: BinaryIO, command_type: type[_Command]) -> _Command:
    """Read a message of the coordinator. This blocks, so a process reads only before its part of the run begins.

    Raises:
        EOFError: If the coordinator has closed the pipe, for example because it does not need this process.
    """
    line = file.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return msgspec.json.decode(line, type=command_type)


class ReportReader:
    """Splits the bytes of a pipe into reports. The bytes may arrive in pieces of any size."""

    def __init__(self) -> None:
        self._rest = b""
        self._decode = msgspec.json.Decoder(NodeReport).decode

    def feed(self, data: bytes) -> list[NodeReport]:
        """Return the reports that `data` completes. A partial line is kept for the next call."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        return [self._decode(line) for line in lines]
