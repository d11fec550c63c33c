"""An audit hook (PEP 578) stops calls of Python code that would have an effect outside the simulation. It works on every system.

A change of a real file, or the use of a real socket, ends the run, so the program cannot catch it. `sandbox.py` stops C code.
A change that Linux would refuse anyway only fails (`containment/permissions.py`).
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
from typing import Any, Final, NoReturn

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

_FILE_EVENTS: Final[dict[str, tuple[tuple[int, int | None, Change, Need], ...]]] = {
    "open": ((0, None, Change.CONTENT, Need.CREATE),),
    "sqlite3.connect": ((0, None, Change.CONTENT, Need.CREATE),),
    "os.truncate": ((0, None, Change.CONTENT, Need.WRITE),),
    "os.remove": ((0, 1, Change.ENTRY, Need.WRITE),),
    "os.rmdir": ((0, 1, Change.ENTRY, Need.WRITE),),
    "os.mkdir": ((0, 2, Change.NEW_DIRECTORY, Need.CREATE),),
    "os.mkfifo": ((0, 1, Change.ENTRY, Need.CREATE),),
    "os.mknod": ((0, 1, Change.ENTRY, Need.CREATE),),
    "os.rename": ((0, 2, Change.ENTRY, Need.WRITE), (1, 3, Change.ENTRY, Need.CREATE)),
    "os.link": ((0, 2, Change.CONTENT, Need.OWN), (1, 3, Change.ENTRY, Need.CREATE)),
    "os.symlink": ((1, 2, Change.ENTRY, Need.CREATE),),
    "os.chmod": ((0, 2, Change.CONTENT, Need.OWN),),
    "os.utime": ((0, 3, Change.CONTENT, Need.WRITE),),
    "os.chflags": ((0, None, Change.CONTENT, Need.OWN),),
    "os.setxattr": ((0, None, Change.CONTENT, Need.WRITE),),
    "os.removexattr": ((0, None, Change.CONTENT, Need.WRITE),),
}
"""For each file that an audit event changes: the indices of its path and of its `dir_fd`, and what the call does and needs."""
_ATTRIBUTE_FUNCTIONS: Final = ("chmod", "utime", "chflags", "setxattr", "removexattr")
_STOPPED_EVENTS: Final = {
    # Simulated sockets raise no audit events.
    **dict.fromkeys(("socket.connect", "socket.bind", "socket.sendto", "socket.sendmsg"), NETWORK_REMEDY),
    **dict.fromkeys(("os.kill", "os.killpg", "signal.pidfd_send_signal"), MACHINE_REMEDY),
    **dict.fromkeys(("syslog.syslog", "shm_open", "shm_unlink", "time.clock_settime"), MACHINE_REMEDY),
}
_PROCESS_EVENTS: Final = (
    *("multiprocessing.Process", "subprocess.Popen"),
    *("os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.spawn", "os.system"),
)
_PROBING_MODULES: Final = ("platform", "uuid", "ctypes.util")
"""These modules start programs to learn about the machine, and do without the answer."""
_EVENTS: Final = frozenset((*_FILE_EVENTS, *_STOPPED_EVENTS, *_PROCESS_EVENTS))

_BYPASSING_PACKAGES: Final = ("aiodns", "confluent_kafka", "gevent", "grpc", "uvloop", "zmq")
"""Packages with an event loop in C. Other packages use some of them if they are installed, and work without them."""
_BLOCKING_PACKAGES: Final = ("psycopg", "psycopg2", "pycurl")
"""Packages that open real sockets only when they connect. They are refused only where the kernel cannot report that."""


class NotSimulatedError(OSError):
    """A call that works on real machines but not in a simulated peer."""


class CallGuard:
    """The audit hook, and what it allows."""

    stop: Callable[[str, str], NoReturn]
    """Reports a call and the objection to it, and ends the process."""
    record: Callable[[OSError], None]
    """Reports a refused start of a process. The program gets the error too, and may go on if the scenario tolerates it."""

    def __init__(self) -> None:
        self.access: WriteAccess | None = None
        """None while no code of a program runs. A template must then fork and kill."""
        self.linux_error: Callable[[str, str, Need], int] = lambda *_: 0
        """Records a change that Linux refuses, and returns the errno. A template records nothing, so it stops at each change."""
        self.follows_links = True
        """False during a call with `follow_symlinks=False`. Audit events lack this argument."""
        self.opened: list[bytes] = []
        """For the next `TurnEnd`. A program inherits those of its template."""
        self.refused_packages: tuple[str, ...] = _BYPASSING_PACKAGES

    def start(
        self, paths: tuple[str, ...], stop: Callable[[str, str], NoReturn], record: Callable[[OSError], None]
    ) -> None:
        """Let this process change only these paths from now on."""
        self.access, self.stop, self.record = WriteAccess(real.getpid(), paths), stop, record

    def check(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check one of `_EVENTS`.

        Raises:
            NotSimulatedError: If it would start a process.
            OSError: If Linux would refuse its change of a file.
        """
        if self.access is None:
            return
        if event in _PROCESS_EVENTS:
            argument_text = repr(arguments[0])[:200] if arguments else ""
            error = NotSimulatedError(f"{event}({argument_text}) is not simulated: {PROCESS_REMEDY}")
            if not any(
                frame.f_globals.get("__name__") in _PROBING_MODULES for frame in frames.frames_of(sys._getframe())
            ):
                self.record(error)
            raise error
        if event in _STOPPED_EVENTS:
            argument_text = ", ".join(repr(value)[:200] for value in arguments if isinstance(value, int | str | tuple))
            self.stop(f"{event}({argument_text})", _STOPPED_EVENTS[event])
        if event == "open" and (isinstance(arguments[0], int) or not arguments[2] & WRITE_FLAGS):
            if not isinstance(arguments[0], int):
                self.opened.append(os.fsencode(_absolute(arguments[0], None)))
            return
        if event == "sqlite3.connect":
            arguments = (_written_database(arguments[0]),)
        for index, directory, change, need in _FILE_EVENTS[event]:
            self._check_file(
                event,
                arguments[index],
                None if directory is None else arguments[directory],
                change if self.follows_links else Change.LINK,
                need_of_open(arguments[2]) if event == "open" else need,
            )

    def _check_file(self, event: str, path: Any, dir_fd: int | None, change: Change, need: Need) -> None:
        assert self.access is not None
        if not (absolute := _absolute(path, dir_fd)):
            return
        target = self.access.resolve(absolute, follow=change is Change.CONTENT)
        if not (objection := self.access.objection_to_resolved(target, change)):
            return
        if event == "sqlite3.connect":
            # SQLite opens an existing file for reading if it may not write. That cannot be told to it from here.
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
            channel.send(TurnEnd([], [], None, escaped=report))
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


def _absolute(path: Any, dir_fd: int | None) -> str:
    """Return the absolute path of an argument. It is empty if the argument names no file; the call then fails or is harmless."""
    with suppress(OSError, TypeError):
        if isinstance(path, int):
            return f"/proc/self/fd/{path}" if sys.platform == "linux" else path_of(path)
        text = os.fsdecode(path)
        if not text or text.startswith("/"):
            return text
        return f"{getcwd() if dir_fd is None or dir_fd < 0 else path_of(dir_fd)}/{text}"
    return ""


def _written_database(name: Any) -> str:
    """Return the file that SQLite opens for writing, or an empty text."""
    text = os.fsdecode(name)
    if text.startswith("file:"):
        from urllib.parse import parse_qsl, unquote, urlsplit  # noqa: PLC0415  # few programs need it

        uri = urlsplit(text)
        is_harmless = {("mode", "ro"), ("mode", "memory"), ("immutable", "1"), ("vfs", "memdb")} & {
            *parse_qsl(uri.query)
        }
        text = "" if is_harmless else unquote(uri.path)
    return "" if text == ":memory:" else text


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS:  # each `id()` raises an event, so all others must be cheap
        GUARD.check(event, arguments)


def _with_event(event: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that is checked, though it raises no audit event."""

    def checked(*arguments: Any, **named: Any) -> Any:
        GUARD.check(event, (arguments[0] if arguments else named.get("path"), named.get("dir_fd")))
        return function(*arguments, **named)

    return checked


def _noting_links(function: Callable[..., Any], *, follows: bool) -> Callable[..., Any]:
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
    """Install the hook, and refuse imports. `importlib.util.find_spec` finds no refused package."""
    import importlib.util  # noqa: PLC0415  # imports `threading`, whose parts must be replaced before
    import signal  # noqa: PLC0415  # it copies the replaced functions of `_signal`
    import time  # noqa: PLC0415  # after its parts are replaced

    sys.meta_path.insert(0, GUARD)
    original = importlib.util.find_spec

    def find_spec(name: str, package: str | None = None) -> ModuleSpec | None:
        return None if name in GUARD.refused_packages else original(name, package)

    importlib.util.find_spec = find_spec
    sys.addaudithook(_audit)
    for name in _ATTRIBUTE_FUNCTIONS:
        for variant in (name, f"l{name}"):
            if hasattr(os, variant):
                _replace_in_os(variant, _noting_links(getattr(os, variant), follows=variant == name))
    for name in ("mkfifo", "mknod"):
        _replace_in_os(name, _with_event(f"os.{name}", getattr(os, name)))
    for module, name, event in (
        (_posixshmem, "shm_open", "shm_open"),
        (_posixshmem, "shm_unlink", "shm_unlink"),
        (signal, "pidfd_send_signal", "signal.pidfd_send_signal"),
        (time, "clock_settime", "time.clock_settime"),
        (time, "clock_settime_ns", "time.clock_settime"),
    ):
        if hasattr(module, name):
            setattr(module, name, _with_event(event, getattr(module, name)))
    # The start methods `spawn` and `forkserver` raise no audit event.
    vars(_posixsubprocess)["fork_exec"] = lambda *_: GUARD.check("multiprocessing.Process", ())
