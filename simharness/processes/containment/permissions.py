"""Decides whether Linux itself would refuse a change of a file to the ordinary user of a simulated machine.

Libraries try such changes and expect the error: libuuid first opens `/var/lib/libuuid/clock.txt`. So the call fails as it would
in production, and is recorded. A change that the user could make gets no error, because that could hide a bug behind an
`except`. It ends the run (`write_access.py`).

Paths decide, not real owners or modes. So the answer is the same for root, and on macOS.
"""

import enum
import errno
import os
import posixpath
import sys
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from simharness.processes.containment.write_access import exists, without_peer_directories
from simharness.simulator.process_formats.program_events import PROGRAM_WRITE_REFUSED

_OPEN_TO_ALL: Final = (
    *("/tmp", "/var/tmp", "/var/folders", "/run/lock", "/run/user"),  # noqa: S108  # they are only compared
    *("/dev/shm", "/dev/mqueue", "/dev/pts", "/dev/ptmx", "/dev/tty"),  # noqa: S108  # as above
)
_SOFTWARE: Final = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/opt")
"""Root's directories with installed files. A run needs the same ones on each machine, so the real ones tell what exists."""
_STATE: Final = ("/etc", "/var", "/run", "/srv", "/boot", "/dev", "/sys", "/proc/sys")
"""Root's directories whose content differs between machines. Only `_STANDARD` exists in them."""
_STANDARD: Final = (
    *_STATE,
    *[f"/var/{name}" for name in ("cache", "lib", "local", "log", "mail", "opt", "run", "spool")],
    *[f"/etc/{name}" for name in ("group", "hostname", "hosts", "localtime", "machine-id", "passwd", "resolv.conf")],
)
_TOP_LEVELS: Final = ("/", "/home", "/mnt", "/media")
"""Only root adds a name to these directories. Those below them may belong to anyone."""
_HOME_OF_ROOT: Final = ("/root",)


class Need(enum.Enum):
    """What a call needs of a path. It decides which error Linux gives."""

    CREATE = enum.auto()
    """The directory must exist, and the file may be missing."""
    WRITE = enum.auto()
    """The file must exist."""
    OWN = enum.auto()
    """The file must exist, and belong to the user."""


class Refusal(NamedTuple):
    """A change that fails as on Linux."""

    path: str
    code: int
    """The errno."""

    def event(self) -> dict[str, Any]:
        """Return the event that records it."""
        path = without_peer_directories(self.path)
        return {"kind": PROGRAM_WRITE_REFUSED, "path": path, "error": errno.errorcode[self.code]}


def project_directories(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the real directories that belong to the user, even if they lie among root's, as `/usr/src/app` does in a container."""
    environment = (sys.prefix,) if sys.prefix != sys.base_prefix else ()
    paths = [os.path.realpath(path) for path in (os.curdir, *config["python_path"], *environment)]
    return tuple([path for path in paths if path not in (*_TOP_LEVELS, *_SOFTWARE, *_STANDARD)])


def refusal_of(path: str, target: str, need: Need, project: tuple[str, ...]) -> Refusal | None:
    """Return how Linux refuses a change outside the peer's directories; None if an ordinary user could make it.

    Args:
        path: The absolute path of the call.
        target: The same without symbolic links.
        need: What the call needs of it.
        project: The result of `project_directories`.
    """
    # On macOS, /etc, /tmp and /var are links into /private.
    plain = target.removeprefix("/private") if sys.platform == "darwin" else target
    is_roots = not _is_below(target, project) and _belongs_to_root(plain)
    named = posixpath.normpath(path)
    if is_roots and _belongs_to_root(named):
        plain = named  # links such as /etc/localtime lead to other places on other machines
    if is_roots and _is_below(plain, _HOME_OF_ROOT):
        return Refusal(plain, errno.EACCES)  # the user cannot even look into it
    needed = posixpath.dirname(plain) if need is Need.CREATE else plain
    if not (needed in _STANDARD if is_roots and _is_below(needed, _STATE) else exists(needed)):
        return Refusal(plain, errno.ENOENT)
    return Refusal(plain, errno.EPERM if need is Need.OWN else errno.EACCES) if is_roots else None


def _belongs_to_root(path: str) -> bool:
    if _is_below(path, _OPEN_TO_ALL):
        return False
    return _is_below(path, (*_SOFTWARE, *_STATE, *_HOME_OF_ROOT)) or posixpath.dirname(path) in _TOP_LEVELS


def _is_below(path: str, directories: tuple[str, ...]) -> bool:
    return f"{path}/".startswith(tuple([f"{directory}/" for directory in directories]))
