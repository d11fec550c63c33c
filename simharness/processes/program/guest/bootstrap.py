"""The entry point of the fork server, the process from which all programs descend.

It replaces the standard library's threads, clock, randomness, files and network with simulated
versions, and then serves the engine (`fork_server.py`). Order matters: modules such as `threading`
and `socket` copy names from their C modules on import, so the C modules must be replaced first.
"""

import _socket
import functools
import platform
import sys
from typing import Final

from simharness.processes.guest import randomness, real
from simharness.processes.net.stack import Stack
from simharness.processes.program.guest import (
    blocking,
    clock,
    file_locks,
    file_times,
    files,
    harmless_calls,
    machine,
    networking,
    refusals,
    signals,
    sqlite,
    threads,
)
from simharness.processes.program.guest.kernel import KERNEL
from simharness.processes.program.guest.scheduler import NoEngine, ThreadScheduler

_TOO_EARLY: Final = ("threading", "queue", "logging", "asyncio", "signal", "socket", "select")
"""Modules that would keep the real functions if they were imported before `main`."""
_IMPORTED_BY_CTYPES: Final = ("sysconfig", "threading")
"""Newer Pythons load these along with `ctypes`. They hold real locks, so they must be reimported."""


def main() -> None:
    """Patch this process and run the fork server. See `HelperProcess` for `sys.argv`."""
    assert real.kill is not None  # importing `real` has saved the original functions
    for name in _IMPORTED_BY_CTYPES:
        sys.modules.pop(name, None)
    imported_too_early = [name for name in _TOO_EARLY if name in sys.modules]
    assert not imported_too_early, f"imported before their stand-ins: {imported_too_early}"
    control = _socket.socket(fileno=int(sys.argv[1]))

    scheduler = ThreadScheduler(NoEngine())
    blocking.install(scheduler)
    threads.install(scheduler)
    functools.RLock = threads.RLock  # type: ignore[attr-defined]  # `functools` has copied the real class
    virtual_clock = clock.VirtualClock(scheduler)
    clock.install(virtual_clock)
    clock.install_datetime(virtual_clock)
    virtual_machine = machine.MachineInfo()
    machine.install(virtual_machine)
    system_signals = signals.Signals(scheduler)
    signals.install(system_signals)
    random_source = randomness.SystemRandomness()
    randomness.install(random_source)

    # Several of these wrap the same functions, each on top of the previous wrapper.
    files.install()
    file_locks.install()
    file_times.install()
    sqlite.install(virtual_clock.time_in_c, random_source.urandom)
    networking.install(Stack("template", ["template"]))
    refusals.install()
    harmless_calls.install()

    # These modules must see the patched standard library when they are imported.
    from simharness.processes.guest.sharing import ImportWatch  # noqa: PLC0415  # after the patches
    from simharness.processes.program.guest.fork_server import serve  # noqa: PLC0415  # after the patches
    from simharness.processes.program.guest.program import Program  # noqa: PLC0415  # after the patches

    threads.count_event_polls()
    vars(platform)["_uname_cache"] = None  # forget the real machine
    # Objects, each with the attributes that differ between peers. A module that reads any of these
    # on import cannot be preloaded for all peers.
    peer_state = (
        (virtual_clock, ("_scheduler",)),
        (virtual_machine, ("name", "pid")),
        # `platform.system()` is the same in all peers. Each use of the whole tuple reads `processor`.
        (platform.uname(), ("node", "processor")),
        (random_source, ("_source",)),
        (KERNEL, ("stack", "sdk_output")),
        (scheduler, ("start_thread",)),
    )
    serve(
        control,
        Program(scheduler, virtual_machine, system_signals, random_source),
        ImportWatch(peer_state, random_source),
    )
