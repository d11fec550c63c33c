"""The template of a Python command: a process that preloads modules, and is forked for each peer.

`launcher.py` starts this module under the tracer. A module can be preloaded, or *shared*, only if
importing it does the same in every peer. `processes/guest/sharing.py` detects imports that use
something specific to a peer, such as `sys.argv`. In addition, the tracer signals us when an import
makes a system call whose result may differ between machines. Each peer imports such modules for
itself.
"""

import gc
import importlib
import io
import json
import logging
import os
import pkgutil
import platform
import random
import signal
import sys
import sysconfig
import threading
from collections.abc import Mapping
from types import FrameType
from typing import Any, Final, NoReturn

from simharness.processes.guest import object_hashes, randomness, sharing
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import before
from simharness.processes.guest.stale_imports import StaleImportError
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.tracer.guest import guest_random, import_locks, lock_holders, numeric_libraries
from simharness.processes.tracer.guest.process import PythonProcess, start_coverage
from simharness.processes.tracer.shared.guest_script import CALL_GUEST, LIBC, enter_machine, request
from simharness.simulator.hosts.external import SHARES_IMPORTS, STALE_IMPORT

_MODULES_PER_CHILD: Final = 40
"""The batch size. A fork costs about ten imports, and a failed batch has to be repeated."""
_IMPORT_FAILED: Final = "an error"
_HARMLESS_UNDER_TRACER: Final = (
    "ctypes.util._findSoname_ldconfig",  # `find_library` runs a program that describes installed files, which all peers have
    "platform._syscmd_file",  # so does `platform.architecture`
    "pydantic.plugin._schema_validator.create_schema_validator",  # the first call seeds the hash tables of `pydantic_core`
    ("posixpath.realpath", "the file /tmp"),  # asks whether it is a link, for packages that are installed below it
    *numeric_libraries.HARMLESS_USES,
)


class _MachineRandomness(randomness.SystemRandomness):
    """Seeds generators from the machine.

    A source in this process would give all its forked workers the same numbers.
    """

    def __init__(self) -> None:
        super().__init__()
        self._libraries = numeric_libraries.NumericLibraries()

    def urandom(self, size: int) -> bytes:
        return os.urandom(size)

    def has_used_generator(self) -> bool:
        return super().has_used_generator() or self._libraries.has_used_generator()

    def reseed(self, seed: int) -> None:
        super().reseed(seed)
        self._libraries.start_copy()


def main() -> None:
    """Become a template, and in each copy run the command of a peer."""
    gc.disable()
    lock_holders.install()
    source = _MachineRandomness()
    randomness.defer_seeds(source)
    guest_random.watch()
    sysconfig.get_config_vars()  # it reads HOME, which would keep each package that calls it from being shared
    logging.getLogger().setLevel(logging.INFO)  # as for programs
    start_coverage()
    start = request("start")
    importer = _Importer(source)
    importer.import_shared(start["imports"], start["watched_variables"])
    if "torch.distributed.run" in sys.modules:
        importer.watch.read_among(numeric_libraries.TORCHRUN_VARIABLES)  # this caches a slow search for all workers
    import_locks.restore()
    sys.stdout = sys.__stdout__
    sys.stderr = sys.__stderr__
    process = PythonProcess()
    importlib.invalidate_caches()  # else a copy would list a directory only if that has changed since
    gc.collect()
    gc.freeze()
    # The template never returns from this call. The rest runs in each copy.
    start = enter_machine()
    if start["is_exec"]:
        if importer.watch.read_among(start["changed_variables"]):
            os.execve(sys.executable, start["command"], start["env"])  # noqa: S606  # a cold start
        _reopen_standard_streams()
    os.environ.update(start["env"])
    object_hashes.start_program()
    source.reseed(random.SystemRandom().getrandbits(64))
    vars(platform)["_uname_cache"] = None
    threading.main_thread()._set_native_id()  # type: ignore[attr-defined]  # private, so it has no stub
    gc.enable()
    _tag, kind, target, arguments = start["python"]  # a serialised `PythonStart`
    importer.watch.start_program(_ColdStart(start, process._log).on_stale)
    process.run(kind, target, arguments, start=start)


class _ColdStart:
    """Starts a copy again as a new Python if one of its imports is stale, unless that would repeat an effect.

    The tracer knows the effects of system calls. Only the copy knows that it has forked, or recorded an event.
    """

    def __init__(self, start: Mapping[str, Any], log: EventLog) -> None:
        self._start = start
        self._is_too_late = False
        os.register_at_fork(after_in_child=self._note_effect)
        before(log, "record", self._note_effect)

    def _note_effect(self, *_arguments: object, **_named: object) -> None:
        self._is_too_late = True

    def on_stale(self, message: str) -> NoReturn:
        """Start again, or else fail the run, even if the program catches the error and does without the module."""
        start = self._start
        if not self._is_too_late and request("claim_cold_start"):
            os.chdir(start["working_directory"])
            os.execve(sys.executable if start["is_exec"] else start["program"], start["command"], start["env"])  # noqa: S606  # its own command
        error = StaleImportError(f"{message}, or give the peer `{SHARES_IMPORTS} = false`")
        Failures.of_process.add_finding(STALE_IMPORT, error)
        raise error


def _reopen_standard_streams() -> None:
    """Make Python forget what it knows about the template's streams. The new ones may be pipes, which cannot seek."""
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        raw = io.FileIO(descriptor, old.mode, closefd=False)
        raw.name = old.name
        buffer = raw if isinstance(old.buffer, io.FileIO) else type(old.buffer)(raw)
        new = io.TextIOWrapper(buffer, old.encoding, old.errors, "\n", old.line_buffering, old.write_through)
        vars(new)["mode"] = old.mode
        vars(sys).update({name: new, f"__{name}__": new})


class _Importer:
    """Imports all modules that peers can share.

    An import cannot be undone, so a forked child tries each batch first. The child reports one line
    of JSON to its parent:

    - `null`: the whole batch can be shared. The parent exits, and the child becomes the template.
    - `[shared, rest]`: an import cannot be shared, and the child exits. The parent imports the
      names in `shared`, and forks another child for `rest`.
    """

    def __init__(self, source: randomness.SystemRandomness) -> None:
        # `platform.system()` is the same in all peers. Each use of the whole tuple reads `processor`.
        self.watch = sharing.ImportWatch(((platform.uname(), ("node", "processor")),), source, _HARMLESS_UNDER_TRACER)
        # `_give_up` is called in the middle of importing `_names[_index]`. It needs the environment
        # and the loaded modules from just before that import.
        self._environment_before = dict(os.environb)
        self._names: list[str] = []
        self._modules_before: list[str] = []
        self._index = 0
        self._pipe_to_parent = -1

    def import_shared(self, names: list[str], variables: list[str]) -> None:
        """Import these modules, or attributes of modules, unless they read `variables`.

        This may return in another process.
        """
        signal.signal(CALL_GUEST, self._on_machine_specific_call)
        with self.watch.watching(variables, self._give_up, watches_directory=False):
            while names:
                pipe_from_child, self._pipe_to_parent = os.pipe()
                if not LIBC.fork():  # `os.fork` would run the hooks that modules have registered for real children
                    os.close(pipe_from_child)
                    names = self._import_batch(names)
                    self._report_to_parent(None)
                    continue
                os.close(self._pipe_to_parent)
                with open(pipe_from_child, "rb") as pipe:  # noqa: PTH123  # a descriptor
                    outcome = json.loads(pipe.readline() or b"[[], []]")  # an import may have ended the child
                if outcome is None:
                    os._exit(0)
                os.wait()
                shared, names = outcome
                self._import_batch(shared)

    def _import_batch(self, names: list[str]) -> list[str]:
        """Import names until the batch is full, and return the names that remain."""
        self._names = names
        max_modules = len(sys.modules) + _MODULES_PER_CHILD
        for self._index, name in enumerate(names):  # `_give_up` needs it
            if len(sys.modules) > max_modules:
                return names[self._index :]
            if name not in sys.modules:
                self._modules_before = list(sys.modules)
                # Bypass `os.environb`, or the watch would count this as a use of the environment.
                self._environment_before = dict(vars(os.environ)["_data"].items())
                self._import_watched(name)
        return []

    def _import_watched(self, name: str) -> None:
        request("watch_calls", True)
        with self.watch.importing():
            try:
                pkgutil.resolve_name(name)
            except BaseException:  # noqa: BLE001  # it may work in a peer, and must not have half run before
                self.watch.use(_IMPORT_FAILED)
        request("watch_calls", False)

    def _on_machine_specific_call(self, _number: int, frame: FrameType | None) -> None:
        # Calls outside of an import are those of the watch itself.
        stack = [] if frame is None else frames.frames_of(frame)
        is_in_import = any(outer.f_code.co_name == "resolve_name" for outer in stack)
        while resource := request("next_use"):
            if is_in_import:
                self.watch.use(resource)

    def _give_up(self, reason: str) -> NoReturn:
        """Abandon the current import: tell the parent how to continue without it, and exit.

        Suppose that the batch is `[a, b, c]`, and that `b` imports `x`, reads the clock, and would
        go on to import `y`. Then `b` is `running` and `x` is `finished`. The tracer finds `y` in the
        source code of `b`, and returns it in `remaining`. We report `[[a], [x, y, c]]`.

        `loaded` is None if the import has already changed the environment, and `remaining` is None
        if it has done so or is going to make an import change. We then report only `[[a], [x]]`.
        """
        names = self._names
        index = self._index
        running, finished = sharing.progress_of_import(self._modules_before, self._environment_before)
        loaded = list(sys.modules) if dict(os.environb) == self._environment_before else None
        culprits = running or [names[index]]  # some uses show only after the import
        remaining: list[str] | None = []
        if reason != _IMPORT_FAILED:
            remaining = request("give_up_import", culprits, reason, loaded, [*map(str, sys.path)])
        # The modules that have finished importing can still be shared. So can later imports, unless
        # the abandoned import makes a change that they would have to see.
        later: tuple[str, ...] = ()
        if remaining is not None and loaded is not None:
            later = (*remaining, *names[index:])
        dropped = tuple(f"{name}." for name in (names[index], *running))
        rest = [name for name in dict.fromkeys((*finished, *later)) if not f"{name}.".startswith(dropped)]
        self._report_to_parent([names[:index], rest])
        os._exit(0)

    def _report_to_parent(self, outcome: list[list[str]] | None) -> None:
        with open(self._pipe_to_parent, "w", encoding="utf-8") as pipe:  # noqa: PTH123  # a descriptor
            pipe.write(f"{json.dumps(outcome)}\n")
