"""The first code of the fork server. It installs the replacement modules before any other module can import the real ones."""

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
_IMPORTED_BY_CTYPES: Final = ("sysconfig", "threading")
"""Newer Pythons load these modules with `ctypes`. They have real locks, so programs must import them anew."""


def main() -> None:
    """Run as the fork server. Arguments: the descriptor of the engine's socket, its directory, then the search path for modules."""
    assert real.kill is not None  # `real` must be imported first
    for name in _IMPORTED_BY_CTYPES:
        sys.modules.pop(name, None)
    early = [name for name in _TOO_EARLY if name in sys.modules]
    assert not early, f"imported before their stand-ins: {early}"
    control = _socket.socket(fileno=int(sys.argv[1]))
    scheduler = ThreadScheduler(NoEngine())
    blocking.install(scheduler)
    threads.install(scheduler)
    functools.RLock = threads.RLock  # type: ignore[attr-defined]  # imported before
    virtual_clock = clock.VirtualClock(scheduler)
    clock.install(virtual_clock)
    clock.install_datetime(virtual_clock)
    virtual_machine = machine.MachineInfo()
    machine.install(virtual_machine)
    system_signals = signals.Signals(scheduler)
    signals.install(system_signals)
    source = randomness.SystemRandomness()
    randomness.install(source)
    files.install()
    file_locks.install()
    file_times.install()
    sqlite.install(virtual_clock.time_in_c, source.urandom)
    networking.install(Stack("template", ["template"]))
    refusals.install()
    harmless_calls.install()

    from simharness.processes.guest.sharing import ImportWatch  # noqa: PLC0415  # as above
    from simharness.processes.program.guest.fork_server import serve  # noqa: PLC0415  # as above
    from simharness.processes.program.guest.program import Program  # noqa: PLC0415  # it must import the replacements

    threads.count_event_polls()
    vars(platform)["_uname_cache"] = None  # it has the names of the real machine
    peer_state = (
        (virtual_clock, ("_scheduler",)),
        (virtual_machine, ("name", "pid")),
        # `platform.system()` is the same in all peers. Each use of the whole tuple reads `processor`.
        (platform.uname(), ("node", "processor")),
        (source, ("_source",)),
        (KERNEL, ("stack",)),
        (scheduler, ("start_thread",)),
    )
    serve(control, Program(scheduler, virtual_machine, system_signals, source), ImportWatch(peer_state, source))
