"""The main loops of the fork server and its templates. `template_process.py` is the engine's side.

Starting Python and importing packages is slow, so programs are forked in two steps:

1. The *fork server* (`serve`) has a patched standard library, and forks templates.
2. A *template* (`_run_template`) confines itself, imports a set of modules, and forks programs.
3. A *program* (`_run_program`) runs one peer.

Each process has its own socket to the engine, and exits when that socket closes. Since `os` is
patched, process management goes through `real`, which has the original functions.
"""

import _socket
import array
import faulthandler
import fcntl
import gc
import importlib
import logging
import os
import pkgutil
import posix
import shutil
import site
import sys
import sysconfig
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import msgspec

from simharness.processes.containment import confinement
from simharness.processes.containment.system_calls import Resource
from simharness.processes.guest import line_recorder, real
from simharness.processes.guest.sharing import ImportWatch, progress_of_import
from simharness.processes.program.guest import harmless_calls, sandbox
from simharness.processes.program.guest.program import Program
from simharness.processes.program.guest.refusals import GUARD
from simharness.processes.shared.outside import project_sources
from simharness.processes.shared.process_protocol import (
    BASE_ENVIRONMENT,
    COMMAND,
    DUMP_SIGNAL,
    Channel,
    DisconnectedError,
    ImportRequest,
    ImportResult,
    TemplateSetup,
    TurnEnd,
)
from simharness.support.stale_bytecode import ignore_stale_bytecode

_OWN_DESCRIPTORS_FROM: Final = 900
"""Our sockets are moved up here, to leave the low descriptors to the program."""
_SIGKILL: Final = 9
_DESCRIPTOR_BYTES: Final = 4
_STILL_RUNNING: Final = -1


def serve(control: "_socket.socket", program: Program, watch: ImportWatch) -> NoReturn:
    """Fork templates on request. Remove all temporary files when the engine exits or crashes."""
    directory = sys.argv[2]
    site.main()
    for name in [name for name in os.environ if name not in BASE_ENVIRONMENT]:  # only Python's start needed them
        del os.environ[name]
    # Fill this cache now. Doing so reads HOME, which would bar the calling package from preloading.
    sysconfig.get_config_vars()
    ignore_stale_bytecode(posix.stat)  # `os.stat` shows virtual times
    harmless_calls.redirect_bytecode(f"{directory}/bytecode")
    logging.getLogger().setLevel(logging.INFO)  # before the imports, because a module may set another level
    gc.disable()
    gc.collect()
    gc.freeze()

    templates: list[int] = []
    with suppress(DisconnectedError, ConnectionError):
        while True:
            _execute_command(control, partial(_run_template, program, watch), templates)
            _reap_templates(templates)

    if confinement.IS_SUPPORTED:  # elsewhere a template must kill its programs itself, when its connection ends
        for pid in templates:
            real.kill(pid, _SIGKILL)
            real.waitpid(pid, 0)
    shutil.rmtree(directory, ignore_errors=True)
    real.exit_process(0)


def _reap_templates(templates: list[int]) -> None:
    """Reap and remove the templates that have exited. The last entry was only just forked."""
    for pid in templates[:-1]:
        has_exited, _ = real.waitpid(pid, os.WNOHANG)
        if has_exited:
            templates.remove(pid)


def _execute_command(control: "_socket.socket", run_child: Callable[[int], NoReturn], children: list[int]) -> None:
    """Receive one command (`fork`, `dump`, `poll` or `kill`), carry it out, and reply.

    The reply is the child's pid, except that `poll` gets a wait status or `_STILL_RUNNING`.

    Args:
        control: This process's socket to the engine.
        run_child: Runs in a new child, and gets the descriptor of the child's socket to the engine.
        children: The children that have not been reaped. Updated in place.

    Raises:
        DisconnectedError: If the engine has ended.
    """
    data, ancillary, _, _ = control.recvmsg(COMMAND.size, _socket.CMSG_SPACE(_DESCRIPTOR_BYTES))
    if not data:
        raise DisconnectedError
    command, pid = COMMAND.unpack(data)
    reply = pid
    if command == b"fork":
        _level, _type, payload = ancillary[0]
        (received_descriptor,) = array.array("i", payload[:_DESCRIPTOR_BYTES])
        child_pid = real.fork()
        if child_pid == 0:
            descriptor = fcntl.fcntl(received_descriptor, fcntl.F_DUPFD_CLOEXEC, _OWN_DESCRIPTORS_FROM)
            os.close(received_descriptor)
            control.close()
            sandbox.end_with_parent()
            run_child(descriptor)
        children.append(child_pid)
        os.close(received_descriptor)
        reply = child_pid
    elif command == b"dump":
        real.kill(pid, DUMP_SIGNAL)
    elif command == b"poll":
        has_exited, status = real.waitpid(pid, os.WNOHANG)
        if has_exited:
            children.remove(pid)
        reply = status if has_exited else _STILL_RUNNING
    elif command == b"kill" and pid in children:  # `poll` may already have reaped it
        real.kill(pid, _SIGKILL)
        real.waitpid(pid, 0)
        children.remove(pid)
    control.sendall(COMMAND.pack(command, reply))


def _run_template(program: Program, watch: ImportWatch, descriptor: int) -> NoReturn:
    """Confine this process, import the modules that the engine names, and then fork one process for each program."""
    control = real.socket(fileno=descriptor)
    channel = Channel(descriptor)
    children: list[int] = []
    stderr = sys.stderr  # saved before output capturing replaces it
    try:
        setup = msgspec.msgpack.decode(channel.receive(), type=TemplateSetup)
        os.environ.update(setup.env)
        time.tzset()
        is_monitored = _confine(control, setup)
        if setup.measured_packages is not None:
            line_recorder.start(setup.measured_packages, program.arcs.append)
        _preload(channel, watch, setup)
        channel.send(ImportResult(arcs=program.arcs))
        program.arcs.clear()
        # Installed packages have thousands of files, which each program would report again.
        GUARD.opened = list(map(os.fsencode, project_sources(map(os.fsdecode, GUARD.opened), ())))
        program.prepare()
        gc.collect()
        gc.freeze()
        while True:
            _execute_command(control, partial(_run_program, program, watch, is_monitored), children)
    except (DisconnectedError, ConnectionError):  # the engine has ended
        for pid in children:
            with suppress(OSError):  # see `sandbox.end_with_parent`
                real.kill(pid, _SIGKILL)
    except BaseException:  # noqa: BLE001  # a bug in the simulator
        traceback.print_exc(file=stderr)
    finally:
        real.exit_process(0)


def _confine(control: "_socket.socket", setup: TemplateSetup) -> bool:
    """Confine this process and its children. Return whether the engine can monitor their system calls.

    The engine expects one byte, with the seccomp listener attached if there is one.
    """
    confinement.restrict_writes(setup.paths_of_programs)
    listener = sandbox.pass_calls_to_engine(control.fileno())
    if listener is None:
        sandbox.deny_calls(Resource.NETWORK, Resource.MACHINE)
        GUARD.refuse_blocking_packages()
        control.sendall(b"\0")
        return False
    control.sendmsg([b"\0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, array.array("i", [listener]))])
    os.close(listener)
    return True


def _preload(channel: Channel, watch: ImportWatch, setup: TemplateSetup) -> None:
    """Import modules until the engine sends an empty name.

    If an import uses per-peer state or makes a forbidden call, report that and exit. The engine then
    starts a new template without the module.
    """
    environment: dict[bytes, bytes] = dict(os.environb)
    already_loaded: list[str] = []

    def give_up(reason: str, _objection: str = "") -> NoReturn:
        running, finished = progress_of_import(already_loaded, environment)
        channel.send(ImportResult(not_shared=reason, running=running, finished=finished))
        real.exit_process(0)

    GUARD.start(setup.paths, give_up, lambda error: give_up(str(error)))
    with watch.watching(setup.watched_variables, give_up):
        while (request := msgspec.msgpack.decode(channel.receive(), type=ImportRequest)).name:
            already_loaded = list(sys.modules)
            with watch.importing():
                error = _import_module(request)
            channel.send(ImportResult(error=error))
    GUARD.access = None


def _import_module(request: ImportRequest) -> str:
    """Import a module. Return an error message if a required import fails, and "" otherwise."""
    load = pkgutil.resolve_name if request.is_optional else importlib.import_module
    try:
        load(request.name)
    except BaseException as error:  # noqa: BLE001  # whatever the module raises, also `SystemExit`
        return "" if request.is_optional else f"{request.name}: {type(error).__name__}: {error}"
    return ""


def _run_program(program: Program, watch: ImportWatch, is_monitored: bool, descriptor: int) -> NoReturn:
    faulthandler.register(DUMP_SIGNAL, file=descriptor)
    channel = Channel(descriptor)
    try:
        if not is_monitored:
            sandbox.deny_calls(Resource.NEW_PROCESS, Resource.SIGNAL)
        program.run(channel, watch)
    except DisconnectedError:
        pass
    except BaseException:  # noqa: BLE001  # a bug in the simulator; `run` catches the program's own errors
        channel.send(TurnEnd(packets=[], events=[], wake_ns=None, error=traceback.format_exc()))
    finally:
        real.exit_process(0)
