"""Stop Python code from affecting the real machine, using an audit hook (PEP 578).

The hook works on every platform. On Linux, `sandbox.py` also confines C code.

- Changing a file outside the writable paths or using a real socket ends the run, so the program
  cannot catch the error.
- A file change that Linux would deny anyway just raises OSError (`containment/permissions.py`).
- Starting a process raises `NotSimulatedError` and is recorded as a failure, except in `_PROBING_MODULES`.
- Importing a package that bypasses the simulated network raises ImportError.

The fork server calls `install`. Calls are checked after `GUARD.start`: in a *template* (the process
from which programs are forked) while it preloads modules, and in a program from `confine_peer` on.
"""

import _posixshmem  # type: ignore[import-not-found]  # typeshed lacks it
import _posixsubprocess
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec
from posix import getcwd
from types import ModuleType
from typing import Any, Final, NamedTuple, NoReturn

from simharness.processes.containment import capabilities, confinement
from simharness.processes.containment.permissions import Need, refusal_of
from simharness.processes.containment.system_calls import WRITE_FLAGS, need_of_open
from simharness.processes.containment.write_access import (
    MACHINE_REMEDY,
    NETWORK_REMEDY,
    PROCESS_REMEDY,
    Change,
    WriteAccess,
    describe_escape,
    exists,
    path_of,
)
from simharness.processes.guest import real
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.process_protocol import Channel, DisconnectedError, ProgramStart, TurnEnd


class _ChangedFile(NamedTuple):
    """A file that a call changes. The indices refer to the arguments of the call's audit event."""

    change: Change
    need: Need
    """The permission that Linux would require."""
    path_index: int = 0
    dir_fd_index: int | None = None


_FILE_EVENTS: Final[dict[str, tuple[_ChangedFile, ...]]] = {
    "open": (_ChangedFile(Change.CONTENT, Need.CREATE),),
    "sqlite3.connect": (_ChangedFile(Change.CONTENT, Need.CREATE),),
    "os.truncate": (_ChangedFile(Change.CONTENT, Need.WRITE),),
    "os.remove": (_ChangedFile(Change.ENTRY, Need.WRITE, dir_fd_index=1),),
    "os.rmdir": (_ChangedFile(Change.ENTRY, Need.WRITE, dir_fd_index=1),),
    "os.mkdir": (_ChangedFile(Change.NEW_DIRECTORY, Need.CREATE, dir_fd_index=2),),
    "os.mkfifo": (_ChangedFile(Change.ENTRY, Need.CREATE, dir_fd_index=1),),
    "os.mknod": (_ChangedFile(Change.ENTRY, Need.CREATE, dir_fd_index=1),),
    "os.rename": (
        _ChangedFile(Change.ENTRY, Need.WRITE, dir_fd_index=2),
        _ChangedFile(Change.ENTRY, Need.CREATE, path_index=1, dir_fd_index=3),
    ),
    "os.link": (
        _ChangedFile(Change.CONTENT, Need.OWN, dir_fd_index=2),
        _ChangedFile(Change.ENTRY, Need.CREATE, path_index=1, dir_fd_index=3),
    ),
    "os.symlink": (_ChangedFile(Change.ENTRY, Need.CREATE, path_index=1, dir_fd_index=2),),
    "os.chmod": (_ChangedFile(Change.CONTENT, Need.OWN, dir_fd_index=2),),
    "os.utime": (_ChangedFile(Change.CONTENT, Need.WRITE, dir_fd_index=3),),
    "os.chflags": (_ChangedFile(Change.CONTENT, Need.OWN),),
    "os.setxattr": (_ChangedFile(Change.CONTENT, Need.WRITE),),
    "os.removexattr": (_ChangedFile(Change.CONTENT, Need.WRITE),),
}
_OPEN_FLAGS_INDEX: Final = 2
_MAX_ARGUMENT_CHARS: Final = 200
_HARMLESS_SQLITE_OPTIONS: Final = (("mode", "ro"), ("mode", "memory"), ("immutable", "1"), ("vfs", "memdb"))
_ATTRIBUTE_FUNCTIONS: Final = ("chmod", "utime", "chflags", "setxattr", "removexattr")
_FORBIDDEN_EVENTS: Final = {
    # Simulated sockets raise no audit events.
    **dict.fromkeys(("socket.connect", "socket.bind", "socket.sendto", "socket.sendmsg"), NETWORK_REMEDY),
    **dict.fromkeys(("os.kill", "os.killpg", "signal.pidfd_send_signal"), MACHINE_REMEDY),
    **dict.fromkeys(("syslog.syslog", "shm_open", "shm_unlink", "time.clock_settime"), MACHINE_REMEDY),
}
"""The events that always end the run, with advice for the user."""
_PROCESS_EVENTS: Final = (
    *("multiprocessing.Process", "subprocess.Popen"),
    *("os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.spawn", "os.system"),
)
_PROBING_MODULES: Final = ("platform", "uuid", "ctypes.util")
"""These modules start processes to learn about the machine, and cope if that fails."""
_EVENTS: Final = frozenset((*_FILE_EVENTS, *_FORBIDDEN_EVENTS, *_PROCESS_EVENTS))

_BYPASSING_PACKAGES: Final = ("aiodns", "confluent_kafka", "gevent", "grpc", "uvloop", "zmq")
"""Packages with an event loop in C. Libraries that use them optionally fall back on ImportError."""
_BLOCKING_PACKAGES: Final = ("psycopg", "psycopg2", "pycurl")
"""Packages that open real sockets only on connecting. Refused only if seccomp cannot report that."""


class NotSimulatedError(OSError):
    """A call that works on real machines but not in a simulated peer."""


class CallGuard:
    """Checks audit events. It is also the `sys.meta_path` finder that refuses imports.

    `start` sets `access`, `stop` and `record` together. A template calls it before its imports and
    clears `access` afterwards. Each forked program calls it again with its own paths and callbacks.

    A file change is judged in two steps. `access` returns an *objection*, a message for the user, if
    the path is not writable. `linux_error` then decides between an ordinary OSError and `stop`.
    """

    stop: Callable[[str, str], NoReturn]
    """Reports a call and why it is forbidden, and ends the process."""
    record: Callable[[OSError], None]
    """Reports an attempt to start a process. The program also gets the error, and may continue."""

    def __init__(self) -> None:
        self.access: WriteAccess | None = None
        """The writable paths. None turns the checks off, so that a template can fork and kill."""
        self.linux_error: Callable[[str, str, Need], int] = lambda *_: 0
        """If Linux would deny a change, records that and returns the errno. Otherwise returns 0.

        A template keeps this default, so every change outside its paths stops it.
        """
        self.follows_links = True
        """False during a call with `follow_symlinks=False`. Audit events lack this argument."""
        self.opened: list[bytes] = []
        """The paths opened for reading and not yet sent to the engine, including the template's."""
        self.refused_packages: tuple[str, ...] = _BYPASSING_PACKAGES

    def start(
        self, paths: tuple[str, ...], stop: Callable[[str, str], NoReturn], record: Callable[[OSError], None]
    ) -> None:
        """Let this process change only these paths from now on."""
        self.access = WriteAccess(real.getpid(), paths)
        self.stop = stop
        self.record = record

    def check(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check one of `_EVENTS`.

        Raises:
            NotSimulatedError: If it would start a process.
            OSError: If Linux would refuse its change of a file.
        """
        if self.access is None:
            return
        if event in _PROCESS_EVENTS:
            self._refuse_new_process(event, arguments)
        if event in _FORBIDDEN_EVENTS:
            shown = [repr(value)[:_MAX_ARGUMENT_CHARS] for value in arguments if isinstance(value, int | str | tuple)]
            self.stop(f"{event}({', '.join(shown)})", _FORBIDDEN_EVENTS[event])
        # All other events are in `_FILE_EVENTS`. The first two cases drop calls that write nothing.
        if event == "open":
            path = arguments[0]
            if isinstance(path, int):  # wraps a descriptor that is already open
                return
            if not arguments[_OPEN_FLAGS_INDEX] & WRITE_FLAGS:
                self.opened.append(os.fsencode(_absolute_path(path, None)))
                return
        if event == "sqlite3.connect":
            arguments = (_written_database(arguments[0]),)
        for file in _FILE_EVENTS[event]:
            dir_fd = None if file.dir_fd_index is None else arguments[file.dir_fd_index]
            change = file.change if self.follows_links else Change.LINK
            need = need_of_open(arguments[_OPEN_FLAGS_INDEX]) if event == "open" else file.need
            self._check_file(event, arguments[file.path_index], dir_fd, change, need)

    def _refuse_new_process(self, event: str, arguments: tuple[Any, ...]) -> NoReturn:
        command = repr(arguments[0])[:_MAX_ARGUMENT_CHARS] if arguments else ""
        error = NotSimulatedError(f"{event}({command}) is not simulated: {PROCESS_REMEDY}")
        calling_modules = [frame.f_globals.get("__name__") for frame in frames.frames_of(sys._getframe())]
        if not any(module in _PROBING_MODULES for module in calling_modules):
            self.record(error)
        raise error

    def _check_file(self, event: str, path: Any, dir_fd: int | None, change: Change, need: Need) -> None:
        """Return if the change is allowed. Otherwise raise the error that Linux would, or end the run."""
        assert self.access is not None
        absolute = _absolute_path(path, dir_fd)
        if not absolute:
            return
        target = self.access.resolve(absolute, follow=change is Change.CONTENT)
        objection = self.access.objection_to_resolved(target, change)
        if not objection:
            return
        if event == "sqlite3.connect":
            # Without write permission, SQLite would open an existing file read-only. We cannot make
            # it do that from here, so only a missing file gets the ordinary error.
            if not exists(target) and self.linux_error(absolute, target, need):
                raise sys.modules["_sqlite3"].OperationalError("unable to open database file")
        elif code := self.linux_error(absolute, target, need):
            raise OSError(code, os.strerror(code), None if isinstance(path, int) else os.fspath(path))
        self.stop(f"{event}({'' if isinstance(path, int) else repr(os.fsdecode(path))})", objection)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Raise ImportError for a module that cannot work in a peer. Leave all others to the next finder."""
        del path, target
        if name in self.refused_packages:
            raise ImportError(f"{name} is not simulated: its {NETWORK_REMEDY}", name=name)
        if name in {"_interpreters", "_xxsubinterpreters"}:
            raise ImportError(
                "subinterpreters are not simulated: they see the real clock and network. Use threads", name=name
            )
        return None

    def refuse_blocking_packages(self) -> None:
        """Refuse more imports, because the kernel cannot report real sockets."""
        self.refused_packages += _BLOCKING_PACKAGES


GUARD: Final = CallGuard()


def confine_peer(start: ProgramStart, channel: Channel, log: EventLog, add_error: Callable[..., None]) -> None:
    """Let the program of this process change only its own paths.

    Args:
        start: Names those paths.
        channel: Gets the report of a stopped call.
        log: Gets the changes that fail as on Linux.
        add_error: Records an error as a failure of the program.
    """

    def stack() -> list[frames.SourceLine]:
        return [frames.SourceLine.of(frame) for frame in frames.frames_of(sys._getframe())]

    def stop(call: str, objection: str) -> NoReturn:
        report = describe_escape(call, log.text(f" at {frames.nearest(stack())}"), objection)
        with suppress(DisconnectedError):
            channel.send(TurnEnd(packets=[], events=[], wake_ns=None, escaped=report))
        real.exit_process(0)

    def linux_error(path: str, target: str, need: Need) -> int:
        refusal = refusal_of(path, target, need, start.project)
        if refusal is None:
            return 0
        event = refusal.event()
        log.add(event.pop("kind"), **event)
        return refusal.code

    confinement.restrict_writes(start.writable)
    capabilities.drop_overrides(start.project, start.writable)
    GUARD.linux_error = linux_error
    GUARD.start(start.writable, stop, lambda error: add_error(error, at=stack()))


def _absolute_path(path: Any, dir_fd: int | None) -> str:
    """Return an argument's absolute path, or "" if it names no file. Such a call fails or is harmless."""
    with suppress(OSError, TypeError):
        if isinstance(path, int):
            return f"/proc/self/fd/{path}" if sys.platform == "linux" else path_of(path)
        text = os.fsdecode(path)
        if not text or text.startswith("/"):
            return text
        return f"{getcwd() if dir_fd is None or dir_fd < 0 else path_of(dir_fd)}/{text}"
    return ""


def _written_database(name: Any) -> str:
    """Return the file that SQLite would open for writing, or "" if there is none."""
    text = os.fsdecode(name)
    if text.startswith("file:"):
        from urllib.parse import parse_qsl, unquote, urlsplit  # noqa: PLC0415  # few programs need it

        uri = urlsplit(text)
        is_harmless = any(option in _HARMLESS_SQLITE_OPTIONS for option in parse_qsl(uri.query))
        text = "" if is_harmless else unquote(uri.path)
    return "" if text == ":memory:" else text


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS:  # even `id()` raises an audit event, so this filter must be fast
        GUARD.check(event, arguments)


def _wrap_as_audit_event(event: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function that raises no audit event, so that it is checked as `event`."""

    def checked(*arguments: Any, **named: Any) -> Any:
        GUARD.check(event, (arguments[0] if arguments else named.get("path"), named.get("dir_fd")))
        return function(*arguments, **named)

    return checked


def _wrap_to_track_symlinks(function: Callable[..., Any], *, follows: bool) -> Callable[..., Any]:
    """Return a function that tells the guard whether it follows a symbolic link."""

    def noted(*arguments: Any, **named: Any) -> Any:
        GUARD.follows_links = named.get("follow_symlinks", follows)
        try:
            return function(*arguments, **named)
        finally:
            GUARD.follows_links = True

    return noted


def _replace_in_os(name: str, function: Callable[..., Any]) -> None:
    function = staticmethod(function)  # like the original, it does not become a method when a class stores it
    for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if getattr(os, name) in supported:
            supported.add(function)
    setattr(os, name, function)


def install() -> None:
    """Install the audit hook and the import finder, and wrap the calls that audit events miss."""
    import importlib.util  # noqa: PLC0415  # imports `threading`, whose parts must be replaced before
    import signal  # noqa: PLC0415  # it copies the replaced functions of `_signal`
    import time  # noqa: PLC0415  # after its parts are replaced

    sys.meta_path.insert(0, GUARD)
    original = importlib.util.find_spec

    def find_spec(name: str, package: str | None = None) -> ModuleSpec | None:
        # Code that probes for an optional package expects None, not the finder's ImportError.
        return None if name in GUARD.refused_packages else original(name, package)

    importlib.util.find_spec = find_spec
    sys.addaudithook(_audit)
    for name in _ATTRIBUTE_FUNCTIONS:
        for variant in (name, f"l{name}"):
            if hasattr(os, variant):
                _replace_in_os(variant, _wrap_to_track_symlinks(getattr(os, variant), follows=variant == name))
    for name in ("mkfifo", "mknod"):
        _replace_in_os(name, _wrap_as_audit_event(f"os.{name}", getattr(os, name)))
    for module, name, event in (
        (_posixshmem, "shm_open", "shm_open"),
        (_posixshmem, "shm_unlink", "shm_unlink"),
        (signal, "pidfd_send_signal", "signal.pidfd_send_signal"),
        (time, "clock_settime", "time.clock_settime"),
        (time, "clock_settime_ns", "time.clock_settime"),
    ):
        if hasattr(module, name):
            setattr(module, name, _wrap_as_audit_event(event, getattr(module, name)))
    # The start methods `spawn` and `forkserver` raise no audit event.
    vars(_posixsubprocess)["fork_exec"] = lambda *_: GUARD.check("multiprocessing.Process", ())
