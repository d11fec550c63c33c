"""Decide whether a simulated process may change a real file, and explain why a call was stopped.

An *escape* is a call that would affect the world outside the simulation. It aborts the run with an
*objection*: a message that says what is wrong and how to fix it. The audit hook inside a Python
program, the system call monitor and the tracer all use this module, so they apply the same rule.
"""

import enum
import re
import sys
from os import readlink  # unlike most of `os`, this is not patched in simulated programs
from posix import lstat
from typing import Final

DEVICES: Final = ("/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom")
"""Files that every program may open for writing."""

NETWORK_REMEDY: Final = (
    "C code opens real sockets, which bypass the simulated network. "
    'Run this peer with `kind = "executable"`, or use a package that is written in Python. '
    "In a service test, pass `executable=True` to `sim.service`"
)
PROCESS_REMEDY: Final = (
    'a peer of the kind `program` is one process. Run it with `kind = "executable"`, which may start others. '
    "In a service test, pass `executable=True` to `sim.service`"
)
MACHINE_REMEDY: Final = "it would change the real machine or one of its processes. Leave this call out in tests"
_FILE_REMEDY: Final = (
    "it would change {path}, which is outside the peer's directory. Use a relative path, HOME or TMPDIR, "
    "or name the real file or directory in the setting `writable`. "
    'For a file of your project, `sim.system(directory=".")` keeps the change on the disk of the peer'
)
_MAC_GETPATH: Final = 50  # F_GETPATH
_MAX_LINKS: Final = 40  # Linux follows at most this many symbolic links in a path
_OWN_PROCESS: Final = ("/proc/self", "/proc/thread-self")
_PEER_DIRECTORY: Final = re.compile(r"/[^ '\"]*/simharness-\w+/peer-\w+(/files)?")


class EscapeError(Exception):
    """A process made a call that would leave the simulation. `describe_escape` formats the report."""

    def __init__(self, call: str, objection: str) -> None:
        super().__init__(call, objection)
        self.call = call
        self.objection = objection


class Change(enum.Enum):
    """The effect of a call on a path."""

    CONTENT = enum.auto()
    """Creates or changes the file that the path leads to. A symbolic link is followed."""
    LINK = enum.auto()
    """Changes the attributes of the file itself, even if it is a symbolic link."""
    ENTRY = enum.auto()
    """Adds the name to its directory, or removes it."""
    NEW_DIRECTORY = enum.auto()
    """Like `ENTRY`, but harmless if the name exists: `os.makedirs(path, exist_ok=True)` relies on the error."""


class WriteAccess:
    """The files that one process may change.

    Args:
        pid: The real id of the process.
        paths: Files and directories, without symbolic links. A directory includes everything below it.
    """

    def __init__(self, pid: int, paths: tuple[str, ...]) -> None:
        self._proc_directory = f"/proc/{pid}"
        self._writable_prefixes = tuple(f"{path.rstrip('/')}/" for path in (*paths, *DEVICES, self._proc_directory))

    def objection(self, path: str, change: Change) -> str:
        """Return why changing this absolute path is forbidden, or "" if it is allowed."""
        return self.objection_to_resolved(self.resolve(path, follow=change is Change.CONTENT), change)

    def objection_to_resolved(self, target: str, change: Change) -> str:
        """Like `objection`, for a result of `resolve`."""
        # Adding or removing a name changes the parent directory.
        changed = target if change in {Change.CONTENT, Change.LINK} else target.rpartition("/")[0]
        if f"{changed}/".startswith(self._writable_prefixes) or (change is Change.NEW_DIRECTORY and exists(target)):
            return ""
        return _FILE_REMEDY.format(path=target)

    def resolve(self, path: str, *, follow: bool) -> str:
        """Resolve the symbolic links in an absolute path. A link at its end is only resolved with `follow`.

        Unlike in `os.path.realpath`, `/proc/self` means the monitored process rather than the caller.
        """
        pending = path.rstrip("/").split("/")[::-1]  # a stack, with the next component on top
        resolved = ""
        links_followed = 0
        while pending:
            name = pending.pop()
            if name in {"", "."}:
                continue
            if name == "..":
                resolved = resolved.rpartition("/")[0]
                continue
            parent = resolved
            resolved = f"{parent}/{name}"
            if resolved in _OWN_PROCESS:
                resolved = self._proc_directory
            elif (pending or follow) and links_followed < _MAX_LINKS:
                target = _link_target(resolved)
                # A memfd is only in the process's memory, so it keeps its writable path in /proc.
                if target and not target.startswith("/memfd:"):
                    links_followed += 1
                    resolved = "" if target.startswith("/") else parent
                    pending += target.split("/")[::-1]
        return resolved or "/"


def path_of(descriptor: int) -> str:
    """Return the path of an open file."""
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415  # Linux has no use for it

        return fcntl.fcntl(descriptor, _MAC_GETPATH, bytes(1024)).rstrip(b"\0").decode()
    return readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115  # callers need a string


def _link_target(path: str) -> str:
    """Return the target of a symbolic link, or "" if `path` is not a link."""
    try:
        return readlink(path)  # noqa: PTH115  # callers need a string
    except (OSError, ValueError):
        return ""


def exists(path: str) -> bool:
    """Tell whether the real machine has a path."""
    try:
        lstat(path)
    except (OSError, ValueError):
        return False
    return True


def describe_escape(call: str, where: str, objection: str) -> str:
    """Format the report of an escape. `where` locates the call, and includes its leading separator."""
    return without_peer_directories(f"{call} was stopped{where}: {objection}")


def without_peer_directories(text: str) -> str:
    """Replace the random names of peer directories with a placeholder, to make `text` reproducible."""
    return _PEER_DIRECTORY.sub("<directory of a peer>", text)
