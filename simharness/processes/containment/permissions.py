"""Decide whether Linux would refuse a file change to an ordinary user, and with which errno.

A simulated process may not change files outside its own directories (`write_access.py`). When it
tries, there are two cases:

- Linux would refuse the change anyway. Libraries expect such errors: libuuid, for example, first tries
  `/var/lib/libuuid/clock.txt`. The call fails as in production, and the `Refusal` is recorded.
- Linux would allow the change. The run is aborted, because an invented error could hide a bug behind
  an `except`.

We go by the path and ignore real owners and modes, so the answer is the same under root and on macOS.
"""

import enum
import errno
import os
import posixpath
import sys
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from simharness.processes.containment.write_access import exists, without_peer_directories
from simharness.processes.shared.program_events import PROGRAM_WRITE_REFUSED

_USER_WRITABLE: Final = (
    *("/tmp", "/var/tmp", "/var/folders", "/run/lock", "/run/user"),  # noqa: S108  # they are only compared
    *("/dev/shm", "/dev/mqueue", "/dev/pts", "/dev/ptmx", "/dev/tty"),  # noqa: S108  # as above
)
_SOFTWARE_DIRECTORIES: Final = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/opt")
"""Root's directories for installed software. A run needs the same software everywhere, so we check the real files."""
_STATE_DIRECTORIES: Final = ("/etc", "/var", "/run", "/srv", "/boot", "/dev", "/sys", "/proc/sys")
"""Root's directories whose content varies between machines. We pretend that only `_STANDARD_PATHS` exist in them."""
_STANDARD_PATHS: Final = (
    *_STATE_DIRECTORIES,
    *[f"/var/{name}" for name in ("cache", "lib", "local", "log", "mail", "opt", "run", "spool")],
    *[f"/etc/{name}" for name in ("group", "hostname", "hosts", "localtime", "machine-id", "passwd", "resolv.conf")],
)
_TOP_LEVELS: Final = ("/", "/home", "/mnt", "/media")
"""Only root can add entries to these directories, but their subdirectories may belong to anyone."""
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
        """Return the event that records this refusal in the run."""
        path = without_peer_directories(self.path)
        return {"kind": PROGRAM_WRITE_REFUSED, "path": path, "error": errno.errorcode[self.code]}


def project_directories(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the working directory, the peer's `python_path` and the virtual environment, as real paths.

    They count as the user's even below a system directory, like `/usr/src/app` in a container.
    """
    environment = (sys.prefix,) if sys.prefix != sys.base_prefix else ()
    paths = [os.path.realpath(path) for path in (os.curdir, *config["python_path"], *environment)]
    return tuple([path for path in paths if path not in (*_TOP_LEVELS, *_SOFTWARE_DIRECTORIES, *_STANDARD_PATHS)])


def refusal_of(path: str, target: str, need: Need, project: tuple[str, ...]) -> Refusal | None:
    """Return how Linux refuses a change outside the peer's directories; None if an ordinary user could make it.

    Args:
        path: The absolute path of the call.
        target: `path` with its symbolic links resolved.
        need: What the call requires of the path.
        project: The result of `project_directories`.
    """
    # On macOS, /etc, /tmp and /var are links into /private.
    checked_path = target.removeprefix("/private") if sys.platform == "darwin" else target
    is_root_owned = not _is_below(target, project) and _belongs_to_root(checked_path)
    if is_root_owned:
        unresolved_path = posixpath.normpath(path)
        if _belongs_to_root(unresolved_path):
            checked_path = unresolved_path  # the targets of links such as /etc/localtime vary between machines
        if _is_below(checked_path, _HOME_OF_ROOT):
            return Refusal(checked_path, errno.EACCES)  # the user cannot even see what exists there

    required_path = posixpath.dirname(checked_path) if need is Need.CREATE else checked_path
    if is_root_owned and _is_below(required_path, _STATE_DIRECTORIES):
        is_present = required_path in _STANDARD_PATHS
    else:
        is_present = exists(required_path)

    if not is_present:
        return Refusal(checked_path, errno.ENOENT)
    if is_root_owned:
        return Refusal(checked_path, errno.EPERM if need is Need.OWN else errno.EACCES)
    return None


def _belongs_to_root(path: str) -> bool:
    if _is_below(path, _USER_WRITABLE):
        return False
    return (
        _is_below(path, (*_SOFTWARE_DIRECTORIES, *_STATE_DIRECTORIES, *_HOME_OF_ROOT))
        or posixpath.dirname(path) in _TOP_LEVELS
    )


def _is_below(path: str, directories: tuple[str, ...]) -> bool:
    return f"{path}/".startswith(tuple([f"{directory}/" for directory in directories]))
