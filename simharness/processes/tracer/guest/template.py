"""The template of a Python command. It imports the modules that peers can share, and each copy runs the command in place.

The rule of `processes/guest/sharing.py` applies, with one more way to use a peer: a system call whose result may differ
between machines.
"""

import gc
import importlib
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
from types import FrameType
from typing import Final, NoReturn

from simharness.processes.guest import object_hashes, randomness, sharing
from simharness.processes.shared import frames
from simharness.processes.tracer.guest import guest_coverage, guest_random, import_locks, lock_holders
from simharness.processes.tracer.guest.process import PythonProcess
from simharness.processes.tracer.shared.guest_script import CALL_GUEST, LIBC, enter_machine, request

_MODULES_PER_CHILD: Final = 40
"""A fork costs about as much as ten imports. After an import that cannot be shared, at most so many are repeated."""
_FAILED: Final = "an error"
_HARMLESS_UNDER_TRACER: Final = (
    "ctypes.util._findSoname_ldconfig",  # `find_library` runs a program that describes installed files, which all peers have
    "platform._syscmd_file",  # so does `platform.architecture`
    "pydantic.plugin._schema_validator.create_schema_validator",  # the first call seeds the hash tables of `pydantic_core`
)


class _MachineRandomness(randomness.SystemRandomness):
    """Seeds generators from the machine. A source in this process would give all its forked workers the same numbers."""

    def urandom(self, size: int) -> bytes:
        return os.urandom(size)


def main() -> None:
    """Become a template, and in each copy run the command of a peer."""
    gc.disable()
    lock_holders.install()
    source = _MachineRandomness()
    randomness.defer_seeds(source)
    guest_random.watch()
    sysconfig.get_config_vars()  # it reads HOME, which would keep each package that calls it from being shared
    logging.getLogger().setLevel(logging.INFO)  # as for programs
    guest_coverage.start()
    start = request("start")
    _Importer(source).import_shared(start["imports"], start["settings_variables"])
    import_locks.restore()
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
    process = PythonProcess()
    importlib.invalidate_caches()  # else a copy would list a directory only if that has changed since
    gc.collect()
    gc.freeze()
    start = enter_machine()
    os.environ.update(start["env"])
    object_hashes.start_program()
    source.reseed(random.SystemRandom().getrandbits(64))
    vars(platform)["_uname_cache"] = None
    threading.main_thread()._set_native_id()  # type: ignore[attr-defined]  # private, so it has no stub
    gc.enable()
    process.run(*start["python"][1:], start=start)


class _Importer:
    """Imports modules as far as peers can share them.

    An import cannot be undone. So a child tries the next few imports. If all can be shared, it takes the place of its parent.
    Else the parent repeats those before the first that cannot, and forks again for the rest.
    """

    def __init__(self, source: randomness.SystemRandomness) -> None:
        # `platform.system()` is the same in all peers. Each use of the whole tuple reads `processor`.
        self._watch = sharing.ImportWatch(((platform.uname(), ("node", "processor")),), source, _HARMLESS_UNDER_TRACER)
        self._environment = dict(os.environb)
        self._names: list[str] = []
        self._known: list[str] = []
        self._index = 0
        self._parent = -1
        """The pipe on which a child answers."""

    def import_shared(self, names: list[str], variables: list[str]) -> None:
        """Import these modules, or attributes of modules, unless they read `variables`. This may return in another process."""
        signal.signal(CALL_GUEST, self._after_call)
        with self._watch.watching(variables, self._give_up, watches_directory=False):
            while names:
                answer, self._parent = os.pipe()
                if not LIBC.fork():  # `os.fork` would run the hooks that modules have registered for real children
                    os.close(answer)
                    names = self._import(names)
                    self._answer(None)
                    continue
                os.close(self._parent)
                with open(answer, "rb") as pipe:  # noqa: PTH123  # a descriptor
                    outcome = json.loads(pipe.readline() or b"[[], []]")  # an import may have ended the child
                if outcome is None:
                    os._exit(0)
                os.wait()
                shared, names = outcome
                self._import(shared)

    def _import(self, names: list[str]) -> list[str]:
        """Import the first of these names, and return the others."""
        self._names, limit = names, len(sys.modules) + _MODULES_PER_CHILD
        for self._index, name in enumerate(names):  # `_give_up` needs it
            if len(sys.modules) > limit:
                return names[self._index :]
            if name not in sys.modules:
                # Not `os.environb`, because the watch would take that for a use.
                self._known, self._environment = list(sys.modules), dict(vars(os.environ)["_data"].items())
                self._resolve(name)
        return []

    def _resolve(self, name: str) -> None:
        request("watch_calls", True)
        with self._watch.importing():
            try:
                pkgutil.resolve_name(name)
            except BaseException:  # noqa: BLE001  # it may work in a peer, and must not have half run before
                self._watch.use(_FAILED)
        request("watch_calls", False)

    def _after_call(self, _number: int, frame: FrameType | None) -> None:
        # Calls outside of an import are those of the watch itself.
        if frame is not None and any(outer.f_code.co_name == "resolve_name" for outer in frames.frames_of(frame)):
            self._watch.use(request("last_use"))

    def _give_up(self, reason: str) -> NoReturn:
        names, index = self._names, self._index
        running, finished = sharing.progress_of_import(self._known, self._environment)
        loaded = list(sys.modules) if dict(os.environb) == self._environment else None
        culprits = running or [names[index]]  # some uses show only after the import
        remaining = (
            [] if reason == _FAILED else request("give_up_import", culprits, reason, loaded, [*map(str, sys.path)])
        )
        # What it has imported so far can still be shared. Later imports must see its changes of the environment.
        later = () if remaining is None or loaded is None else (*remaining, *names[index:])
        dropped = tuple(f"{name}." for name in (names[index], *running))
        rest = [name for name in dict.fromkeys((*finished, *later)) if not f"{name}.".startswith(dropped)]
        self._answer([names[:index], rest])
        os._exit(0)

    def _answer(self, outcome: list[list[str]] | None) -> None:
        with open(self._parent, "w", encoding="utf-8") as pipe:  # noqa: PTH123  # a descriptor
            pipe.write(f"{json.dumps(outcome)}\n")
