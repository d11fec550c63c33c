"""Finds the long-lived threads, tasks and pool jobs that an error ends, and that nothing replaces (ruling SV4).

An outage excuses the thread of one request, because the next request gets a new thread. It does not excuse a poller or a consumer.
Age does not tell them apart: a connection may be hours old, and a poller may die in its first call. The control flow does.
A worker is long-lived if its error has ended a loop, and it was not started on demand. On demand means by a callback of an event
loop, or from a loop that still runs, such as a server's accept loop. Workers inherit that from the worker that starts them.

This module only records events. The orchestrator fails the test if an outage has excused the error of a lost worker.
"""

import ast
import asyncio
import functools
import gc
import inspect
import os
import sys
import threading
import weakref
from asyncio import _get_running_loop, current_task
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from threading import current_thread
from types import CodeType, CoroutineType, FrameType, FunctionType, MethodType
from typing import Any, Final

from simharness.processes.guest import real, waiters
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.simulator.process_formats.program_events import WorkerState

_WORKER: Final = "_simharness_worker"
_MAX_SIBLINGS: Final = 64
"""A start looks at this many recent workers of its function, so thousands of tasks do not take quadratic time."""


@dataclass(eq=False)
class _Worker:
    """A thread, a task or a pool's job."""

    work: "weakref.ref[Any]"
    codes: tuple[CodeType | None, ...]
    """That of its function, then those of the functions that it gets. Unrelated workers may share a wrapper."""
    start_lines: tuple[SourceLine, ...] | None
    """The stack at its start, and at the starts of its ancestors. None if a callback has started one of them."""
    has_no_input: bool
    is_replaced: bool = False
    is_long_lived: bool | None = None
    """None until it has died."""
    signature: str = ""
    """That of its error, once it is in `_dead`."""


_siblings: Final[defaultdict[CodeType | None, deque[_Worker]]] = defaultdict(lambda: deque(maxlen=_MAX_SIBLINGS))
_dead: Final[list[_Worker]] = []
"""The long-lived workers that have died and are not replaced yet."""
_fork_lines: Final[list[SourceLine]] = []
"""A child process stays in the loops of this stack, but never repeats them."""


def install() -> None:
    """Note the start of each worker from now on."""

    def watch(owner: type, name: str) -> None:
        start = getattr(owner, name)

        @functools.wraps(start)
        def started(self: object, /, *args: Any, **kwargs: Any) -> Any:
            work = start(self, *args, **kwargs)
            if args and hasattr(work, "_exception"):  # a task factory may return anything
                _note_start(work, *args)
            return work

        replace(owner, name, started)

    def forked() -> None:
        _dead.clear()
        _fork_lines[:] = map(SourceLine.of, frames.frames_of(sys._getframe()))

    def starting(thread: threading.Thread) -> None:
        args: Any = vars(thread).get("_args")
        _note_start(thread, vars(thread).get("_target") or thread.run, *(args if type(args) in (tuple, list) else ()))

    before(threading.Thread, "start", starting)
    watch(asyncio.BaseEventLoop, "create_task")
    after_import("uvloop", lambda module: watch(module.Loop, "create_task"))
    after_import("concurrent.futures.thread", lambda module: watch(module.ThreadPoolExecutor, "submit"))
    os.register_at_fork(after_in_child=forked)


def _note_start(work: object, function: object, *args: object) -> None:
    function = function.func if isinstance(function, functools.partial) else function
    code = _code_of(function)
    # The referents of a new coroutine include its arguments. `f_locals` would keep them alive.
    inputs = [*args, *(gc.get_referents(function) if type(function) is CoroutineType else ())]
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            inputs.append(cell.cell_contents)
    codes = (code, *(_code_of(value) for value in inputs if type(value) in (FunctionType, MethodType, CoroutineType)))
    loop: Any = _get_running_loop()
    starter = current_thread() if loop is None else current_task(loop)
    for sibling in (*_dead, *_siblings[code]):
        if sibling.codes == codes and not sibling.is_replaced and _is_ending(sibling, starter):
            sibling.is_replaced = True
            if sibling in _dead:
                _dead.remove(sibling)
                Failures.of_process.add_worker(WorkerState.REPLACED, sibling.signature)
            break
    worker = _Worker(weakref.ref(work), codes, _start_lines(starter), _has_no_input(function, code))
    setattr(work, _WORKER, worker)
    _siblings[code].append(worker)


def _code_of(function: object) -> CodeType | None:
    return getattr(function, "cr_code", None) or getattr(function, "__code__", None)


def _is_ending(worker: _Worker, starter: object) -> bool:
    """Tell whether a worker has failed, or starts its own successor."""
    work = worker.work()
    has_failed = bool(worker.signature) or getattr(work, "_exception", None) is not None
    return has_failed or (work is not None and work is starter)


def _start_lines(starter: object) -> tuple[SourceLine, ...] | None:
    inherited = getattr(getattr(starter, _WORKER, None), "start_lines", ())
    if starter is None or inherited is None:
        return None
    # The frames below a task are those of the event loop.
    outermost = getattr(starter.get_coro(), "cr_frame", None) if isinstance(starter, asyncio.Task) else None
    lines, frame = dict.fromkeys(inherited), sys._getframe().f_back
    while frame is not None:
        lines[SourceLine.of(frame)] = None
        frame = None if frame is outermost else frame.f_back
    return tuple(lines)


def classify(work: object, error: BaseException, futures: Callable[[], Iterable[Any]]) -> bool:
    """Decide, once, whether the worker that an error has ended was long-lived. `futures` returns those of the process."""
    worker: _Worker | None = getattr(work, _WORKER, None)
    if worker is not None and worker.is_long_lived is None:
        worker.is_long_lived = _is_long_lived(worker, error, futures)
    return worker is not None and bool(worker.is_long_lived)


def note_death(work: object, signature: str) -> None:
    """Record the death of a long-lived worker, with the signature of its error."""
    worker: _Worker = getattr(work, _WORKER)
    if not worker.is_replaced:
        worker.signature = signature
        _dead.append(worker)
        Failures.of_process.add_worker(WorkerState.DIED, signature)


def add_lost_workers() -> None:
    """Record the workers that are still not replaced, when the process or the run ends."""
    while _dead:
        Failures.of_process.add_worker(WorkerState.LOST, _dead.pop(0).signature)


def _is_long_lived(worker: _Worker, error: BaseException, futures: Callable[[], Iterable[Any]]) -> bool:
    lines = [line for line in frames.lines_of(error) if line.origin < CodeOrigin.STANDARD_LIBRARY]
    # The first function of a library may be a consumer's loop. Deeper loops read one reply, or follow its redirects.
    lines = [line for line in lines if line.is_own] + [line for line in lines if not line.is_own][:1]
    if not (ended := _loops_around(lines)):
        return False
    if worker.has_no_input and any(map(_is_endless, ended)):  # such as a poller that the first request starts
        return True
    if worker.start_lines is None:
        return False
    starts = [line for line in worker.start_lines if line not in _fork_lines and line.origin < CodeOrigin.SIMULATOR]
    files = [line.file for line in starts]
    stacks: list[Iterable[FrameType]] = [task.stack for task in waiters.tasks_of(futures())]
    stacks += map(frames.frames_of, real.current_frames().values())
    starting = _loops_around(starts)
    running = [SourceLine.of(frame) for stack in stacks for frame in stack if frame.f_code.co_filename in files]
    return not any(loop in starting for loop in _loops_around(running))


def _has_no_input(function: object, code: CodeType | None) -> bool:
    """Tell whether a starting function cannot belong to one request: it gets nothing, or only a global object as `self`."""
    if code is None or code.co_freevars:
        return False
    if inspect.getargs(code) != (["self"], None, None):
        return not any(inspect.getargs(code))
    own_frame = getattr(function, "cr_frame", None)
    owner = own_frame.f_locals.get("self") if own_frame else getattr(function, "__self__", function)
    # At the top level of a module, the variables of an accept loop are global too.
    callers = [frame for frame in frames.frames_of(sys._getframe()) if frame.f_code.co_name != "<module>"]
    return any(frame.f_globals.get(name) is owner for frame in callers for name in frame.f_code.co_names)


def _is_endless(loop: ast.stmt) -> bool:
    has_exit = any(isinstance(node, ast.Break | ast.Return) for node in ast.walk(loop))
    return isinstance(loop, ast.While) and isinstance(loop.test, ast.Constant) and not has_exit


def _loops_around(lines: Iterable[SourceLine]) -> list[ast.stmt]:
    return [
        loop
        for line in lines
        for loop in frames.statements_in(line.file, ast.While, ast.For, ast.AsyncFor)
        if frames.spans(loop, line.number)
    ]
