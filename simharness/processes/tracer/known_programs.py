"""Tell tools from workers, and list the exits that the authors of common servers intend.

A *tool*, such as `grep` or `pg_isready`, answers its parent with its exit status. A *worker* is any
other child process. Its nonzero status is a failure, even if its parent replaces it.

The tables hold declarations, as the settings `tolerate` and `outage_errors` do (`shared/exits.py`).
They cover the servers of the presets, also if another program starts such a server.
"""

import posixpath
import re
from collections.abc import Sequence
from itertools import pairwise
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
_INLINE_CODE: Final = re.compile(r"-[A-Z]*[ce]|--eval")
_INLINE_COMMAND: Final = re.compile(r"-[a-z]*c[a-z]*")
_OPTION_WITH_VALUE: Final = re.compile(r"-[a-z]*o|-[WXr]|--require|-cp|-classpath")
_PROGRAM_FOLDERS: Final = ("bin", "sbin", "libexec")


def is_shell(executable: str) -> bool:
    """Tell whether a program is a shell, whose forks are tools."""
    return posixpath.basename(executable) in _SHELLS


def script_of(executable: str, arguments: Sequence[str]) -> str:
    """Return the file or module that an interpreter or a shell runs; empty for inline code and for other programs."""
    is_interpreter = _INTERPRETER.fullmatch(posixpath.basename(executable))
    if not (is_interpreter or is_shell(executable)):
        return ""
    inline_option = _INLINE_CODE if is_interpreter else _INLINE_COMMAND
    for previous, argument in pairwise(arguments):
        if inline_option.fullmatch(argument):
            break
        if not argument.startswith("-") and not _OPTION_WITH_VALUE.fullmatch(previous):
            return argument
    return ""


def is_tool(executable: str, arguments: Sequence[str], project: Sequence[str]) -> bool:
    """Tell whether a process is a tool, judging by what it has just executed. A tool that listens becomes a worker.

    Tools are installed executables and shell scripts, and shells and interpreters that run no script.
    """
    script = script_of(executable, arguments)
    if _INTERPRETER.fullmatch(posixpath.basename(executable)):
        return not (script or any("from multiprocessing" in argument for argument in arguments))
    if is_shell(executable):
        return not script or _is_installed(script, project)
    return _is_installed(executable, project)


def _is_installed(path: str, project: Sequence[str]) -> bool:
    folder = posixpath.dirname(path)
    if folder.startswith(("/usr/lib", "/usr/share/")) or folder in ("/usr/bin", "/usr/sbin", "/bin", "/sbin"):
        return True
    is_in_project = not posixpath.isabs(path) or any(path.startswith(f"{directory}/") for directory in project)
    return posixpath.basename(folder) in _PROGRAM_FOLDERS and not is_in_project
