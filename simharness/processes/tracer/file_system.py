"""The file system that the guests of a machine see: the real one, read-only, with some private directories."""

import errno
import os
import posixpath
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

from simharness.processes.containment.permissions import Need, Refusal, refusal_of
from simharness.processes.containment.system_calls import CallingThread, calls_by_number
from simharness.processes.containment.write_access import DEVICES, Change, EscapeError, WriteAccess
from simharness.processes.net.errors import failure
from simharness.processes.tracer import system_files
from simharness.processes.tracer.abi.fcntl import AT_FDCWD
from simharness.processes.tracer.abi.native import ARCHITECTURE, NUMBER
from simharness.processes.tracer.calls.action import RUN, RUN_FREE, CallAction
from simharness.processes.tracer.shared import site_hook
from simharness.processes.tracer.shared.input_recorder import InputRecorder
from simharness.processes.tracer.shared.overlay import Overlay
from simharness.processes.tracer.shared.peer_disk import VOLATILE
from simharness.processes.tracer.shared.protocol import Listing
from simharness.processes.tracer.threads import Thread
from simharness.processes.tracer.virtual_files import link_of

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

CHANGING_CALLS: Final = calls_by_number(ARCHITECTURE)
_ALIASES: Final = {
    "/var/run": "/run",
    "/dev/fd": "/proc/self/fd",
    **{f"/dev/{name}": f"/proc/self/fd/{number}" for number, name in enumerate(("stdin", "stdout", "stderr"))},
}
_SYNCS: Final = ("fsync", "fdatasync", "sync", "syncfs", "msync")
_FILES_REMEDY: Final = ". The setting `files` gives the peer a directory of its own at any path"
_OPEN_ORIGINAL: Final = (
    "the peer has opened the project's real {name} for reading, and that descriptor cannot follow it to the peer's disk. "
    'Copy it there first, with `setup="touch {name}"`'
)


def _prefixes(paths: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile(f"({'|'.join(map(re.escape, paths))})(?=/|$)" if paths else "(?!)")


_ALIAS: Final = _prefixes(tuple(_ALIASES))
_VOLATILE: Final = _prefixes(VOLATILE)
_ROOT_LINK: Final = re.compile(r"(/proc/[^/]+/root)+(?=/|$)")
_MAX_LINKS: Final = 40
"""Linux follows so many symbolic links in one path."""


class Location(NamedTuple):
    """The file that a path of a guest names."""

    real: str
    """An absolute path."""
    is_rewritten: bool
    """Whether the kernel needs `real` in place of the guest's path."""
    is_private: bool
    project_path: str = ""
    """The normalised path of the guest, if the overlay covers it."""


class FileSystem:
    """Translates the paths of one machine, and tells its disk of each change.

    Args:
        machine: The machine.
        directory: The real directory of the tracer, which has all private files.
    """

    def __init__(self, machine: "ExecutableMachine", directory: str) -> None:
        self._machine, self._disk = machine, machine.disk
        self._private = (f"{directory}/", "/memfd:")
        self.bytecode = f"{directory}/bytecode/"
        """Holds the files of `bytecode.py` and `site_hook.py`. They count as installed."""
        self._files, self._volatile = str(self._disk.files), str(self._disk.volatile)
        self._temporary = tuple([f"{self._volatile}{path}/" for path in VOLATILE])
        template = machine.start.template
        self._mounts, self._visible = (
            _prefixes(machine.start.mounts),
            _prefixes((*template.visible, *template.writable)),
        )
        self._writable = (self._files, self._volatile, *machine.streams, *template.writable)
        root = machine.start.directory
        # A virtual environment in the project stays read-only, because templates have already imported from it.
        inside = [path for path in (sys.prefix, sys.base_prefix, directory) if path.startswith(f"{root}/")]
        self.overlay = Overlay(root, (*inside, *template.writable), self._disk, self._note_read)
        self.abstract_prefix = os.fsencode(f"\0{os.getpid()}.{machine.start.disk}")
        """Makes the abstract names of Unix sockets private."""
        self.real_paths: dict[str, None] = {}
        """The real paths that guests have named. A directory that they have listed ends with a slash."""
        self.recorder = InputRecorder() if machine.start.records_inputs else None
        self.opened: list[bytes] = []
        """For the next `TurnEnd`."""
        self.cookies: dict[str, dict[str, int]] = {}
        """The offsets that stand for "after this name", for each real directory. The key of all private ones is empty."""
        self.generated: dict[str, str] = {}
        """What `system_files` has last written, by real path."""
        self.opening_fifos: dict[Thread, tuple[int, int]] = {}
        """The threads that wait for the other end of a named pipe, each with its inode and its access mode."""
        self.peer_ids: dict[str, int] = {}
        """The process id for SO_PEERCRED, by the link of a socket that the tracer has connected for a copy of the machine."""
        self.has_shared_map = False
        """Whether a guest has mapped a file of the disk with `MAP_SHARED`."""
        self._new_socket = ""

    @property
    def has_fifos(self) -> bool:
        """Whether a guest has created a named pipe."""
        return self._disk.has_fifos

    def is_private(self, real: str) -> bool:
        """Tell whether a real path belongs to the machine."""
        return real.startswith(self._private) and not real.startswith(self.bytecode)

    def site_hooks_in(self, directory: str) -> dict[str, str]:
        """Return the real path for the name of each file of `site_hook.py` that guests see in this directory."""
        hook = self._machine.start.site_hook
        if hook is None or os.path.realpath(directory) != hook.directory:
            return {}
        return {name: site_hook.real_path(text, self.bytecode) for name, text in hook.files}

    def guest_path(self, real: str) -> str:
        """Return a real path as a guest sees it."""
        if f"{real}/".startswith(f"{self.overlay.changes}/"):
            return self.overlay.root + real.removeprefix(self.overlay.changes)
        if real.startswith((f"{self._files}/", f"{self._volatile}/")):
            return real[len(self._files) :]
        if real.startswith("/proc/") and (match := re.fullmatch(r"/proc/(\d+)(.*)", real)):
            return f"/proc/{self._machine.processes.virtual_id(int(match[1]))}{match[2]}"
        return real

    def locate(self, thread: Thread, path: str, directory: int = AT_FDCWD, last: Change = Change.CONTENT) -> Location:
        """Return what a path names. A relative one starts at the descriptor `directory`.

        `last` tells whether the call follows a symbolic link at the end of the path.

        Raises:
            OSError: ENOENT for a file of the real machine that a guest must not see.
        """
        absolute, start = path, ""
        if not path.startswith("/"):
            start = thread.process.link("cwd") if directory == AT_FDCWD else link_of(thread, directory)
            if not path:
                raise failure(errno.ENOENT)
            if not start.startswith("/"):
                raise failure(errno.ENOTDIR)
            absolute = f"{self.guest_path(start)}/{path}"
        has_links = self._disk.has_links or (self.overlay.covers(absolute) and os.path.realpath(absolute) != absolute)
        if has_links and (resolved := self._without_links(thread, absolute, last)) != absolute:
            return self._locate_absolute(thread, resolved, from_private=True)
        is_own = f"{start}/".startswith((self._files, *self._temporary)) and not start.startswith(self.overlay.changes)
        if is_own and ".." not in path:
            return Location(f"{start}/{path}", is_rewritten=False, is_private=True)
        return self._locate_absolute(thread, absolute, from_private=self.is_private(start))

    def _without_links(self, thread: Thread, absolute: str, last: Change) -> str:
        """Replace the private symbolic links of a path. They hold paths of the guest, so the kernel must not follow them."""
        follows = last is Change.CONTENT or (last is Change.LINK and absolute.endswith("/"))
        for _ in range(_MAX_LINKS + 1):
            for name in re.finditer(r"[^/]+", absolute):
                rest = absolute[name.end() :]
                is_last = not rest.strip("/")
                if (follows or not is_last) and (
                    text := self._link_text(thread, absolute[: name.end()], is_last=is_last)
                ):
                    absolute = posixpath.join(absolute[: name.start()], text) + rest
                    break
            else:
                return absolute
        raise failure(errno.ELOOP)

    def _link_text(self, thread: Thread, absolute: str, *, is_last: bool) -> str:
        """Return where a symbolic link of the peer or its project leads, or an empty text."""
        location = self._locate_absolute(thread, absolute, from_private=False)
        is_open_file = location.real.startswith("/proc/")  # it may have no name, so only the kernel can reach it
        is_own = location.is_private or location.project_path
        if not is_own or (is_open_file and is_last) or not os.path.islink(location.real):  # noqa: PTH114  # faster
            return ""
        text = os.readlink(location.real)  # noqa: PTH115  # the target stays a text
        return self.guest_path(text) if is_open_file else text

    def _locate_absolute(self, thread: Thread, absolute: str, *, from_private: bool) -> Location:
        plain = absolute
        if "/." in absolute or "//" in absolute or absolute.endswith("/"):
            plain, was_private = self._without_dots(thread, absolute)
            from_private |= was_private
        if match := _ROOT_LINK.match(plain):  # the kernel would follow it to the real root
            plain, from_private = plain[match.end() :] or "/", True
        if match := _ALIAS.match(plain):
            plain = _ALIASES[match[0]] + plain[match.end() :]
        end = "/" if absolute.endswith(("/", "/.")) else ""
        if self._mounts.match(plain):
            return Location(self._files + plain + end, is_rewritten=True, is_private=True)
        if _VOLATILE.match(plain) and not self._visible.match(plain):
            return Location(self._volatile + plain + end, is_rewritten=True, is_private=True)
        if system_files.GENERATED.match(plain):
            return Location(system_files.real_path(thread, plain), is_rewritten=True, is_private=True)
        if plain.startswith("/dev/") and plain not in DEVICES:
            raise failure(errno.ENXIO if plain == "/dev/tty" else errno.ENOENT)
        return self._locate_real(absolute, plain, end, from_private=from_private)

    def _locate_real(self, absolute: str, plain: str, end: str, *, from_private: bool) -> Location:
        covered = plain if self.overlay.covers(plain) else ""
        if covered and self.overlay.is_changed(plain):
            return Location(self.overlay.on_disk(plain) + end, is_rewritten=True, is_private=True, project_path=plain)
        self._note_path(plain)
        if plain.endswith(site_hook.SUFFIX) and (
            hook := self.site_hooks_in(posixpath.dirname(plain)).get(posixpath.basename(plain))
        ):
            return Location(hook, is_rewritten=True, is_private=False)
        if from_private:  # it has left a private directory by `..` or by a link
            return Location(plain + end, is_rewritten=True, is_private=False, project_path=covered)
        return Location(absolute, is_rewritten=False, is_private=False, project_path=covered)

    def _without_dots(self, thread: Thread, absolute: str) -> tuple[str, bool]:
        """Return the normal form of a path, and whether the kernel would misread a `..` in it."""
        head, dots, rest = f"{absolute}/".rpartition("/../")
        before = self._locate_absolute(thread, head or "/", from_private=False) if dots else None
        if before and before.is_rewritten:
            os.stat(f"{before.real}/")  # noqa: PTH116  # `..` needs a directory
            absolute = f"{self.guest_path(os.path.realpath(before.real))}/../{rest}"
        return "/" + posixpath.normpath(absolute).lstrip("/"), bool(before and before.is_rewritten)

    def copy_on_write(self, thread: Thread, location: Location, change: Change) -> Location:
        """Return the file that the current call must change. For one of the project, that is a copy on the disk."""
        if not (path := location.project_path):
            return location
        if change is Change.ENTRY and path == self.overlay.root:
            raise failure(errno.EBUSY)
        is_write = thread.call_name in {"open", "openat", "creat", "truncate"}
        if is_write and not location.is_private and self._is_open(path):
            objection = _OPEN_ORIGINAL.format(name=posixpath.relpath(path, self.overlay.root))
            raise EscapeError(f"the system call {thread.call_name} of {thread.process.name}", objection)
        self.overlay.copy(path)
        if change is Change.ENTRY:
            self.overlay.copy_entries(path, is_moved=thread.call_name.startswith("rename"))
        end = "/" if location.real.endswith(("/", "/.")) else ""
        return Location(self.overlay.on_disk(path) + end, is_rewritten=True, is_private=True, project_path=path)

    def _is_open(self, real: str) -> bool:
        """Tell whether a guest has a descriptor of a regular file."""
        return Path(real).is_file() and any(
            str(link.readlink()) == real
            for process in self._machine.processes.alive
            for link in sorted(Path(f"/proc/{process.pid}/fd").glob("*"))
        )

    def _note_path(self, real: str) -> None:
        self.real_paths[real] = None
        if self.recorder:
            self.recorder.note_path(real)

    def note_listed(self, directory: str) -> None:
        """Remember that a guest begins to list a real directory."""
        self.real_paths[f"{directory}/"] = None
        if self.recorder:
            self.recorder.listing_of(directory).unexplained += 1

    def listing_of(self, thread: Thread, path: str) -> Listing:
        """Return the recorder's entry for a directory of a guest. That of a private directory is not kept."""
        with suppress(OSError):
            if self.recorder and not (location := self.locate(thread, path)).is_private:
                return self.recorder.listing_of(os.path.realpath(location.real))
        return Listing(set())

    def _note_read(self, real: str) -> None:
        if real.endswith("/"):
            self.note_listed(real[:-1])
        else:
            self._note_path(real)
        self.opened.append(os.fsencode(real))

    def check_change(self, thread: Thread, path: str, real: str, change: Change, need: Need | None = None) -> str:
        """Return a real path without symbolic links, if a guest may change it.

        `need` is None for a call that Linux allows on any file, such as a lock.

        Raises:
            OSError: If Linux would refuse the change.
            EscapeError: If the change would reach the real machine.
        """
        # Without links on the disk, a path there needs no system call to resolve it. A database opens many such files.
        is_plain = real.startswith(self._files) and not self._disk.has_links and ".." not in real
        if is_plain and (target := posixpath.normpath(real)).startswith(f"{self._files}/"):
            return target
        # The C library names another thread by writing to its `comm`.
        names = [f"/proc/{other.tid}/comm" for other in thread.process.threads] if real.endswith("/comm") else []
        access = WriteAccess(thread.tid, (*self._writable, *names))
        target = access.resolve(real, follow=change is Change.CONTENT)
        if objection := access.objection_to_resolved(target, change):
            if need and (refusal := refusal_of(real, target, need, self._machine.start.template.project)):
                self._refuse(refusal)
            call = f"the system call {thread.call_name}" + (f"({path!r})" if path else "")
            if not path and self.overlay.covers(target) and Path(target).is_file():
                objection = _OPEN_ORIGINAL.format(name=posixpath.relpath(target, self.overlay.root))
            raise EscapeError(f"{call} of {thread.process.name}", objection + _FILES_REMEDY)
        if target.startswith(self._volatile) and not target.startswith(self._temporary):
            # The tracer writes the files of `system_files` here, so no guest may put a link in their way.
            is_open = f"{target}/" in self._temporary or target.endswith("/oom_score_adj")
            if not (
                os.path.lexists(target) and change is not Change.ENTRY and (is_open or change is Change.NEW_DIRECTORY)
            ):
                self._refuse(Refusal(self.guest_path(target), errno.EACCES))
        return target

    def _refuse(self, refusal: Refusal) -> NoReturn:
        event = refusal.event()
        self._machine.log.add(event.pop("kind"), **event)
        raise failure(refusal.code)

    def check_one_file_system(self, targets: list[str]) -> None:
        """Raise EXDEV if a file would enter or leave the disk or the volatile directories. The disk has not seen its writes."""
        if len({(target.startswith(self._files), target.startswith(self._volatile)) for target in targets}) > 1:
            raise failure(errno.EXDEV)

    def before_path_call(self, thread: Thread, targets: list[str]) -> None:
        """Tell the disk of the current call."""
        self._disk.calls.before_path_call(CHANGING_CALLS[thread.registers[NUMBER]], _caller(thread), targets)

    def before_descriptor_call(self, thread: Thread, link: str) -> int | CallAction:
        """Handle a call that writes or syncs an open file."""
        is_sync = thread.call_name in _SYNCS
        if link.startswith(self._files):
            self.has_shared_map |= thread.call_name == "mmap"
            self._disk.calls.before_descriptor_call(CHANGING_CALLS[thread.registers[NUMBER]], _caller(thread))
        elif is_sync and self.overlay.is_merged(link):
            self._disk.calls.sync_directory(Path(self.overlay.on_disk(link)))
        if is_sync:
            return 0 if link.startswith("/") else RUN  # no real sync is needed
        if not self.is_private(link):
            return RUN_FREE if thread.call_name == "mmap" else RUN
        self.note_changed(link)
        if thread.call_name == "mmap":  # on tmpfs a store leaves the real time, which would mark the file as unchanged
            with suppress(OSError):
                os.utime(link)
        return RUN

    def note_opened(self, location: Location) -> None:
        """Remember a real file, so that the engine notices an edit of it."""
        if not location.is_private:
            self.opened.append(os.fsencode(location.real))

    def note_changed(self, real: str) -> None:
        """Set the time of a file, if it still has this name."""
        with suppress(OSError):
            self._disk.record(os.lstat(real)).modified_ns = self._machine.wall_ns()

    def socket_path(self, thread: Thread, path: str, *, creates: bool) -> str:
        """Return the real path of a Unix socket. Those of the real machine are missing."""
        location = self.locate(thread, path, last=Change.ENTRY if creates else Change.CONTENT)
        self._new_socket = ""
        if creates:
            location = self.copy_on_write(thread, location, Change.ENTRY)
            self._new_socket = self.check_change(thread, path, location.real, Change.ENTRY, Need.CREATE)
            if self._new_socket.startswith(self._files):
                self._disk.calls.log.before_naming(self._disk.files / self._new_socket)
        elif not self.is_private(os.path.realpath(location.real)):
            raise failure(errno.ENOENT)
        return location.real if location.is_rewritten else path

    def note_bound(self) -> None:
        """Give the socket that `socket_path` has announced its record."""
        path, self._new_socket = self._new_socket, ""
        if path:
            self._disk.note_created(path, self._machine.wall_ns())


def _caller(thread: Thread) -> CallingThread:
    return CallingThread(thread.tid, thread.tid, tuple([argument % 2**64 for argument in thread.arguments]))
