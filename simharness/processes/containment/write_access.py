"""Decides whether a program may change a file, and words the report of a call that would leave the simulation.

The audit hook in the process of a program and the monitor of system calls in the engine both use this module.
"""

import enum
import re
import sys
from os import readlink  # programs get replacements for most functions of `os`, but not for this one
from posix import lstat
from typing import Final

DEVICES: Final = ("/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom")
"""Files that every program may open for writing."""

NETWORK_REMEDY: Final = (
    "C code opens real sockets, which bypass the simulated network. "
    'Run this peer with `kind = "executable"`, or use a package that is written in Python'
)
PROCESS_REMEDY: Final = (
    'a peer of the kind `program` is one process. Run it with `kind = "executable"`, which may start others'
)
MACHINE_REMEDY: Final = "it would change the real machine or one of its processes. Leave this call out in tests"
_FILE_REMEDY: Final = (
    "it would change {path}, which is outside the peer's directory. Use a relative path, HOME or TMPDIR, "
    "or name the real file or directory in the setting `writable`. "
    'For a file of your project, `sim.system(directory=".")` keeps the change on the disk of the peer'
)
_MAC_GETPATH: Final = 50
_MAX_LINKS: Final = 40
_OWN_PROCESS: Final = ("/proc/self", "/proc/thread-self")
_PEER_DIRECTORY: Final = re.compile(r"/[^ '\"]*/simharness-\w+/peer-\w+(/files)?")


class EscapeError(Exception):
    """A process has made a call that would leave the simulation. `describe_escape` words the report."""

    def __init__(self, call: str, objection: str) -> None:
        super().__init__(call, objection)
        self.call, self.objection = call, objection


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
        self._process = f"/proc/{pid}"
        self._prefixes = tuple(f"{path.rstrip('/')}/" for path in (*paths, *DEVICES, self._process))

    def objection(self, path: str, change: Change) -> str:
        """Return why a change of an absolute path is not allowed, or an empty text."""
        return self.objection_to_resolved(self.resolve(path, follow=change is Change.CONTENT), change)

    def objection_to_resolved(self, target: str, change: Change) -> str:
        """Like `objection`, for a result of `resolve`."""
        changed = target if change in {Change.CONTENT, Change.LINK} else target.rpartition("/")[0]
        if f"{changed}/".startswith(self._prefixes) or (change is Change.NEW_DIRECTORY and exists(target)):
            return ""
        return _FILE_REMEDY.format(path=target)

    def resolve(self, path: str, *, follow: bool) -> str:
        """Return a path without symbolic links. Unlike `os.path.realpath`, this works for `/proc/self` of another process."""
        pending, resolved, links = path.rstrip("/").split("/")[::-1], "", 0
        while pending:
            name = pending.pop()
            if name == "..":
                resolved = resolved.rpartition("/")[0]
            elif name not in {"", "."}:
                parent, resolved = resolved, f"{resolved}/{name}"
                if resolved in _OWN_PROCESS:
                    resolved = self._process
                elif (pending or follow) and links < _MAX_LINKS and (target := _link_target(resolved)):
                    if target.startswith("/memfd:"):  # a file in the memory of the process
                        continue
                    links += 1
                    resolved = "" if target.startswith("/") else parent
                    pending += target.split("/")[::-1]
        return resolved or "/"


def path_of(descriptor: int) -> str:
    """Return the path of an open file."""
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415  # Linux has no use for it

        return fcntl.fcntl(descriptor, _MAC_GETPATH, bytes(1024)).rstrip(b"\0").decode()
    return readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115  # the path stays a text


def _link_target(path: str) -> str:
    try:
        return readlink(path)  # noqa: PTH115  # the path stays a text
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
    """Return the report of a stopped call."""
    return without_peer_directories(f"{call} was stopped{where}: {objection}")


def without_peer_directories(text: str) -> str:
    """Return a text without the random names of the peers' directories, so that it is reproducible."""
    return _PEER_DIRECTORY.sub("<directory of a peer>", text)
