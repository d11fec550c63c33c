"""Tell tools from workers, and list the exits that the authors of common servers intend.

A *tool*, such as `grep` or `pg_isready`, answers its parent with its exit status. A *worker* is any
other child process. Its nonzero status is a failure, even if its parent replaces it.

The tables hold declarations, as the settings `tolerate` and `outage_errors` do (`shared/exits.py`).
They cover the servers of the presets, also if another program starts such a server.
"""

import posixpath
import re
from collections.abc import Sequence
from typing import Final

_REDIS: Final = ("redis-server", "valkey-server")
_DISK_ERRORS: Final = ("No space left on device", "Input/output error")

WORKER_EXITS: Final = (
    "exit status 1 of postgres",  # FATAL ends one session
    "exit status 155 of celery",  # `--max-tasks-per-child` replaces a worker
    *[f"exit status {status} of {server}" for server in _REDIS for status in (1, 255)],  # a failed or cancelled save
)
"""The clean exits with which workers answer their server."""
STOP_EXITS: Final = ("exit status 1 of nats-server: Server Exiting",)
"""The exits that end a graceful shutdown, after the stop signal."""
DISK_EXITS: Final = (
    *[f"exit status 1 of {server}: {error}" for server in ("postgres", *_REDIS) for error in _DISK_ERRORS],
    *[f"exit status 1 of etcd: {error.lower()}" for error in _DISK_ERRORS],
    *[f"exit signal 6 of postgres: PANIC:  could not {action}" for action in ("write", "fsync", "fdatasync")],
    "exit status 1 of postgres: startup process failure",
    "exit status 1 of mariadbd: [ERROR] Aborting",
    "exit status 100 of mongod",  # an error during the start
)
"""The exits with which servers stop if they cannot write. Only a fault of a disk explains them."""

_INTERPRETER: Final = re.compile(r"(python|pypy|node|nodejs|deno|bun|java|dotnet|ruby|php)[\d.]*")
_SHELLS: Final = ("sh", "dash", "bash", "zsh", "ksh", "busybox")
_INLINE_OPTIONS: Final = ("-c", "-e")
_PROGRAM_FOLDERS: Final = ("bin", "sbin", "libexec")


def is_tool(executable: str, arguments: Sequence[str], project: Sequence[str], *, is_first: bool = False) -> bool:
    """Tell whether a process is a tool, judging by what it has just executed. A tool that listens becomes a worker.

    Tools are shells and other installed executables. An interpreter is one only if its code is on the command line.
    The first process of a peer is its service, unless it is a shell. That matters for the children that it forks.
    """
    folder, name = posixpath.split(executable)
    if name in _SHELLS or is_first:
        return name in _SHELLS
    if _INTERPRETER.fullmatch(name):
        is_inline = any(option in arguments[1:3] for option in _INLINE_OPTIONS)
        return is_inline and not any("from multiprocessing" in argument for argument in arguments)
    if folder.startswith("/usr/lib") or folder in ("/usr/bin", "/usr/sbin", "/bin", "/sbin"):
        return True
    is_in_project = any(executable.startswith(f"{directory}/") for directory in project)
    return posixpath.basename(folder) in _PROGRAM_FOLDERS and not is_in_project
