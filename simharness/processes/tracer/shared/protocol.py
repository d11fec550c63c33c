"""The messages between the engine and the tracer, the process that runs executables as peers.

For each start of a peer, the engine sends `Boot`, any number of `Turn`s, and `Stop`. The tracer
answers each request with a `Reply`. Messages are encoded as arrays, so the order of fields matters.

A *machine* is one running peer, and its processes are *guests*. A *real* path is a path on the
host, as opposed to the path that a guest sees. `setup` is the command that prepares a peer's disk
before the run; its result is cached.
"""

from collections.abc import Sequence
from typing import Any, Final, Literal

import msgspec

from simharness.processes.disk.disk_calls import FileChange
from simharness.processes.shared.coverage_arc import Arc
from simharness.processes.shared.debugger_protocol import DebuggerRequest
from simharness.processes.shared.process_protocol import StackDump, TurnEnd, TurnStart
from simharness.processes.shared.table_changes import SqliteReply
from simharness.simulator.scenario.faults.disks import DiskCorruption

HOME: Final = "/peer"
"""The home directory of a peer, as its guests see it. By default it is also the working directory."""
IMPLIED_OPTIONS: Final = ("-u", "-B")
"""Interpreter options that we can ignore, because every peer's environment has the same effect."""


class _Message(msgspec.Struct, array_like=True, tag=True, frozen=True):
    pass


class UnsharedImport(_Message, frozen=True):
    """An import that a `Template` cannot preload, so that each peer has to repeat it."""

    module: str
    reason: str
    """What the module does, such as `uses sys.argv on import`."""
    packages: tuple[str, ...] | None = None
    """The packages that are left out as a result, or None if all later imports are left out."""


class Template(_Message, frozen=True):
    """Describes a Python process from which peers are forked.

    Peers with equal descriptions share the process. Each fork either runs Python code or `exec`s
    another program.
    """

    visible: tuple[str, ...]
    """Real paths that stay visible although they are below a private directory, such as a virtual environment in /tmp."""
    writable: tuple[str, ...]
    """Real paths that guests may change."""
    project: tuple[str, ...] = ()
    """The real directories that belong to the user."""
    env: tuple[tuple[str, str], ...] = ()
    imports: tuple[str, ...] | None = None
    """The modules to import, as far as peers can share them. None if the copies only `exec` their command."""
    measured_packages: tuple[str, ...] | None = None
    """The installed packages whose lines are recorded besides those of the project.

    None if coverage is not measured.
    """
    watched_variables: tuple[str, ...] = ()
    """Variables that name a project module, or that the program may change. An import that reads one is not shared."""
    working_directory: str = HOME
    """The peers' working directory. A module may store it on import, as gunicorn does."""
    unshared: tuple[UnsharedImport, ...] = ()
    """Why `imports` ends early, if it does."""


class PythonStart(_Message, frozen=True):
    """The module, script or code that a Python command runs."""

    kind: Literal["module", "script", "code"]
    target: str
    arguments: tuple[str, ...]


class PythonChild(_Message, frozen=True):
    """A Python program that the command may start, and that can be a copy of the command's template."""

    words: tuple[str, ...]
    """The interpreter's arguments, after any `IMPLIED_OPTIONS`."""
    start: PythonStart
    watched_variables: tuple[str, ...]
    """As in `Template`."""


class WarmExec(msgspec.Struct, frozen=True):
    """What the `execve` of a `PythonChild` has asked for. The copy gets these fields in place of those of `Boot`."""

    command: list[str]
    env: dict[str, str]
    python: PythonStart
    changed_variables: list[str]
    """The variables that the template lacks, or that the program may change."""

    def process_files(self) -> dict[str, str]:
        """Return the files of `/proc/PID` in which the kernel would describe the template."""
        return {
            "cmdline": "".join(f"{word}\0" for word in self.command),
            "environ": "".join(f"{name}={value}\0" for name, value in self.env.items()),
        }


class SiteHook(_Message, frozen=True):
    """The `.pth` files that a peer sees in a real directory, each with its name and its text."""

    directory: str
    files: tuple[tuple[str, str], ...]


Stamp = tuple[int, ...]
"""See `input_recorder.stamp_of`."""


class Listing(msgspec.Struct, array_like=True):
    """The names that a real directory had, and which names matter to a step of `setup`."""

    names: set[bytes]
    unexplained: int = 0
    """How often it was listed for an unknown purpose. Unless that is 0, all names matter."""
    wanted: set[bytes] = set()
    """Names that an import has looked for."""
    suffixes: set[bytes] = set()
    """Names with these endings matter too."""


class Inputs(_Message, frozen=True):
    """The real paths that a step of `setup` has named, and the directories that it has listed."""

    stamps: dict[bytes, Stamp]
    listings: dict[bytes, Listing]


class Image(_Message, frozen=True):
    """The initial contents of a disk."""

    copies: tuple[tuple[str, str], ...]
    """Each path of the guest, with the real file or directory that is copied there.

    An empty source gives an empty directory.
    """
    digest: str
    attributes: str = ""
    """For a result of `setup`, the real file with modes, mtimes and hard links. See `PeerDisk.save`."""


class Sidecar(_Message, frozen=True):
    """A helper process that starts beside a machine's first process. See `command_outcome.py`."""

    command: tuple[str, ...]
    env: dict[str, str]


class DiskPowerCut(_Message, frozen=True):
    """What a power cut keeps of the unsynced changes. See `UndoLog.lose_power`."""

    kept_ppm: int
    seed: int
    keeps_names: bool


class Boot(_Message, frozen=True):
    """Starts the first process of a machine."""

    disk: int
    """The number of the machine's disk. It also names the machine in other requests."""
    image: Image
    mounts: tuple[str, ...]
    """The paths of the guest that are on the disk."""
    template: Template
    peer: str
    peers: tuple[str, ...]
    program: str
    command: tuple[str, ...]
    env: dict[str, str]
    seed: int
    now_ns: int
    boot_ns: int
    """The engine's time at which the machine's monotonic clock was 0."""
    python: PythonStart | None = None
    """What the copy of the template runs in place of `program`."""
    site_hook: SiteHook | None = None
    """Instruments Python processes that start by `exec`. None for a template's own machine."""
    is_rebooted: bool = False
    has_new_disk: bool = False
    """Whether the disk begins again with the contents of `image`."""
    power_cut: DiskPowerCut | None = None
    """Set if the power has failed since the peer last ran."""
    corruptions: tuple[DiskCorruption, ...] = ()
    """The faults that damage files after the power cut."""
    thread_order: str = "first"
    project_packages: tuple[str, ...] = ()
    tolerate: tuple[str, ...] = ()
    outage_errors: tuple[str, ...] = ()
    stop_signal: int = 15
    turn_seconds: int = 60
    """The real time after which a turn counts as stuck."""
    forwarded_ports: dict[str, list[int]] = {}
    traces_calls: bool = False
    debug_at_ns: int | None = None
    """The virtual time from which a debugger opens at the next line of Python."""
    unused_disks: tuple[int, ...] = ()
    """Disks of runs that have ended."""
    directory: str = ""
    """The real directory whose changes go to the disk, if there is one."""
    records_origins: bool = False
    """Whether Python processes report the code behind each statement."""
    records_inputs: bool = False
    """Whether `AskPaths` gets `Reply.inputs`."""
    sidecar: Sidecar | None = None
    is_setup: bool = False
    volumes: tuple[str, ...] = ()
    """The paths of the guest that it shares with other peers. See `volumes.py`."""
    volume_disk: int = 0
    volume_image: Image | None = None
    """The number and the image of the disk that stores all volumes of the run. Only a peer with `volumes` has them."""
    children: tuple[PythonChild, ...] = ()
    debugged_disk: int | None = None
    """If set, `command` is a debug command on this disk, and may be empty. See `debug_commands.py`.

    If it equals `disk`, the command joins the running machine. Otherwise `disk` names a new machine without a network.
    """
    debug_visible: tuple[str, ...] = ()
    """The real paths that such a command needs in addition to `Template.visible`."""


class Turn(_Message, frozen=True):
    """Delivers packets and faults to a machine, and runs it for a short virtual time."""

    disk: int
    start: TurnStart
    asks_before_changes: bool
    """Whether to send `Reply.disk_change` before each disk change, which costs a round trip."""


class Stop(_Message, frozen=True):
    """Kills all processes of a machine. Its disk stays."""

    disk: int
    copy_to: str = ""
    """A new real directory that gets the content of the disk."""


class AskPaths(_Message, frozen=True):
    """Asks for `Reply.real_paths`, or for `Reply.inputs`."""

    disk: int


class AskSqlite(_Message, frozen=True):
    """Asks for `Reply.sqlite`. The disk needs no running machine."""

    disk: int
    since: int | None
    """The number of the baseline to compare with, or None to save a new baseline."""
    writable: tuple[str, ...] = ()
    directory: str = ""
    """The real directory whose changes go to the disk, if there is one."""


class Examine(_Message, frozen=True):
    """Asks about a running machine. The reply has the field that `what` names. `interrupt` kills its debug commands."""

    disk: int
    what: Literal["files", "log_files", "stacks", "interrupt"]


class DiskEntry(_Message, frozen=True):
    """A file, directory or link of a peer."""

    path: bytes
    """As the peer sees it."""
    real: bytes
    modified_ns: int


class LogFile(_Message, frozen=True):
    """The end of a text file that seems to be a log."""

    path: str
    last_lines: tuple[str, ...]


class Freeze(_Message, frozen=True):
    """Takes a snapshot of disks and their machines.

    Unless the reply has `not_copied`, the engine then passes a socket that controls the snapshot.
    For each connection that it passes over that socket, a forked tracer continues from the
    snapshot.
    """

    disks: tuple[int, ...]


class DiskAnswer(_Message, frozen=True):
    """Answers `Reply.disk_change`."""

    fault: Literal["", "full", "sync", "power", "stop"]
    """The fault to inject, or an empty string to let the change succeed."""


class Reply(_Message, frozen=True):
    """The result of a request, or a question in the middle of a turn."""

    end: TurnEnd | None = None
    disk_change: FileChange | None = None
    """A guest is about to change its disk. The tracer waits for a `DiskAnswer`."""
    debugger: DebuggerRequest | None = None
    """The tracer waits for a `DebuggerAnswer`."""
    stuck: str = ""
    """The thread that has not waited for `turn_seconds`, or that spins without end."""
    spins: bool = False
    """Whether the `stuck` thread was proved to be in an endless loop."""
    stuck_events: tuple[dict[str, Any], ...] = ()
    """The events of the turn in which that thread got stuck. They only explain the abort, and are not recorded."""
    real_paths: tuple[str, ...] = ()
    """The files of the real machine that the guests of a machine have looked at."""
    inputs: Inputs | None = None
    sqlite: SqliteReply | None = None
    unavailable: str = ""
    """Why the host cannot run executables, and what to do."""
    arcs: tuple[Arc, ...] = ()
    """The lines that processes have run for the first time, if coverage is measured."""
    unmeasured: tuple[str, ...] = ()
    """The names of Python processes that could not record their lines."""
    not_copied: str = ""
    """Why `Freeze` has made no snapshot."""
    outside: str = ""
    """The message of an `OutsideError`. The state of the tracer is then unknown."""
    unshared: tuple[UnsharedImport, ...] = ()
    """For a `Boot`: the imports that its template has given up."""
    files: tuple[DiskEntry, ...] = ()
    log_files: tuple[LogFile, ...] = ()
    stacks: tuple[StackDump, ...] = ()

    @property
    def events(self) -> Sequence[dict[str, Any]]:
        """The events of a turn, whether it has ended or got stuck."""
        return self.stuck_events if self.end is None else self.end.events
