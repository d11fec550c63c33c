"""The fork server and the templates that it forks. A template imports modules once, and then forks a process for each program."""

import _socket
import array
import faulthandler
import fcntl
import gc
import importlib
import logging
import os
import pkgutil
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

_OWN_DESCRIPTORS_FROM: Final = 900
"""Lower descriptors belong to the program."""
_SIGKILL: Final = 9


def serve(control: "_socket.socket", program: Program, watch: ImportWatch) -> NoReturn:
    """Fork a template for each request of the engine. Remove all files when the engine has ended, even after a crash."""
    directory = sys.argv[2]
    site.main()
    for name in [name for name in os.environ if name not in BASE_ENVIRONMENT]:  # only Python's start needed them
        del os.environ[name]
    sysconfig.get_config_vars()  # it reads HOME, which would keep each package that calls it from being shared
    harmless_calls.redirect_bytecode(f"{directory}/bytecode")
    logging.getLogger().setLevel(logging.INFO)  # before the imports, because a module may set another level
    gc.disable()
    gc.collect()
    gc.freeze()
    templates: list[int] = []
    with suppress(DisconnectedError, ConnectionError):
        while True:
            _execute_command(control, partial(_run_template, program, watch), templates)
            templates[:] = [pid for pid in templates[:-1] if not real.waitpid(pid, os.WNOHANG)[0]] + templates[-1:]
    if confinement.IS_SUPPORTED:  # elsewhere a template must kill its programs itself, when its connection ends
        for pid in templates:
            real.kill(pid, _SIGKILL)
            real.waitpid(pid, 0)
    shutil.rmtree(directory, ignore_errors=True)
    real.exit_process(0)


def _execute_command(control: "_socket.socket", run_child: Callable[[int], NoReturn], children: list[int]) -> None:
    """Carry out one command of the engine.

    Raises:
        DisconnectedError: If the engine has ended.
    """
    data, ancillary, _, _ = control.recvmsg(COMMAND.size, _socket.CMSG_SPACE(4))
    if not data:
        raise DisconnectedError
    command, pid = COMMAND.unpack(data)
    if command == b"fork":
        theirs = array.array("i", ancillary[0][2][:4])[0]
        pid = real.fork()
        if not pid:
            own = fcntl.fcntl(theirs, fcntl.F_DUPFD_CLOEXEC, _OWN_DESCRIPTORS_FROM)
            os.close(theirs)
            control.close()
            sandbox.end_with_parent()
            run_child(own)
        children.append(pid)
        os.close(theirs)
    elif command == b"dump":
        real.kill(pid, DUMP_SIGNAL)
    elif command == b"poll":  # the answer is the status of `waitpid`, or -1 while the process runs
        ended, status = real.waitpid(pid, os.WNOHANG)
        if ended:
            children.remove(pid)
        pid = status if ended else -1
    elif pid in children:
        real.kill(pid, _SIGKILL)
        real.waitpid(pid, 0)
        children.remove(pid)
    control.sendall(COMMAND.pack(command, pid))


def _run_template(program: Program, watch: ImportWatch, descriptor: int) -> NoReturn:
    """Confine this process, import the modules that the engine names, and then fork one process for each program."""
    control, channel = real.socket(fileno=descriptor), Channel(descriptor)
    children: list[int] = []
    stderr = sys.stderr  # the real one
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
            _execute_command(control, partial(_run_program, program, is_monitored), children)
    except (DisconnectedError, ConnectionError):  # the engine has ended
        for pid in children:
            with suppress(OSError):  # see `sandbox.end_with_parent`
                real.kill(pid, _SIGKILL)
    except BaseException:  # noqa: BLE001  # a fault of ours
        traceback.print_exc(file=stderr)
    finally:
        real.exit_process(0)


def _confine(control: "_socket.socket", setup: TemplateSetup) -> bool:
    """Confine this process and its children. Send the listener of the filter to the engine, and return whether there is one."""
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
    """Import modules until the engine names none. End the process if one cannot be shared."""
    environment: dict[bytes, bytes] = dict(os.environb)
    known: list[str] = []

    def give_up(reason: str, _objection: str = "") -> NoReturn:
        running, finished = progress_of_import(known, environment)
        channel.send(ImportResult(not_shared=reason, running=running, finished=finished))
        real.exit_process(0)

    GUARD.start(setup.paths, give_up, lambda error: give_up(str(error)))
    with watch.watching(setup.peer_variables, give_up):
        while (request := msgspec.msgpack.decode(channel.receive(), type=ImportRequest)).name:
            known = list(sys.modules)
            with watch.importing():
                error = _import(request)
            channel.send(ImportResult(error=error))
    GUARD.access = None


def _import(request: ImportRequest) -> str:
    """Import a module. Return an error message, or an empty text."""
    try:
        (pkgutil.resolve_name if request.is_optional else importlib.import_module)(request.name)
    except BaseException as error:  # noqa: BLE001  # whatever the module raises, also `SystemExit`
        return "" if request.is_optional else f"{request.name}: {type(error).__name__}: {error}"
    return ""


def _run_program(program: Program, is_monitored: bool, descriptor: int) -> NoReturn:
    faulthandler.register(DUMP_SIGNAL, file=descriptor)
    channel = Channel(descriptor)
    try:
        if not is_monitored:
            sandbox.deny_calls(Resource.NEW_PROCESS, Resource.SIGNAL)
        program.run(channel)
    except DisconnectedError:
        pass
    except BaseException:  # noqa: BLE001  # a fault of ours, as the program's own are caught
        channel.send(TurnEnd([], [], None, error=traceback.format_exc()))
    finally:
        real.exit_process(0)
