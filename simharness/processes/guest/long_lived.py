"""Detect background workers that die from an error and are never replaced.

A *worker* is a thread, an asyncio task or a thread pool job. A worker that serves one request may
die in an outage, because the next request gets a new worker. If a poller or a consumer dies, the
service stays broken after the outage. We call those workers *long-lived*.

Age cannot tell the two apart: a connection may be hours old, and a poller may die in its first
call. Instead, a worker is long-lived if its error broke out of a loop and it was not started on
demand. On demand means from an event loop callback, or from a loop that is still running, such as
a server's accept loop. Workers inherit this from the worker that starts them. A worker that takes
no input and dies in an endless loop is long-lived even if it was started on demand. A function that
names itself, as when a `Timer` starts its successor, counts as a loop.

`unhandled.py` calls `classify` and then `note_death` for a failed worker, which is recorded as
DIED. It becomes REPLACED when the same function is started again with the same strings, or else LOST in
`add_lost_workers`. The orchestrator fails the test if a lost worker's error was excused by an outage.

For example, with a `consume` and a `serve` that both fail inside a loop:

    for queue in queues:   # has finished, so nothing will start these again: long-lived
        Thread(target=consume, args=[queue]).start()
    while True:            # still running: started on demand
        Thread(target=serve, args=listener.accept()).start()

Loops are found by looking up the lines of stacks in the syntax tree of their file. A line's `origin`
ranks its code: the project is lowest, then packages, the standard library and the simulator.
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
from typing import Any, Final, NamedTuple

from simharness.processes.guest import real, waiters
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.processes.shared.program_events import WorkerState
from simharness.support.syntax import spans, statements_in

_WORKER_ATTRIBUTE: Final = "_simharness_worker"
_MAX_SIBLINGS: Final = 64
"""How many recent workers per function a new worker can replace. The limit avoids quadratic time."""


class _Role(NamedTuple):
    """What a worker does. Only a worker with the same role can replace it."""

    code: CodeType | None
    inputs: tuple[CodeType | str | None, ...]
    """The functions and strings passed to it. Unrelated workers may share a wrapper, or differ only in a queue name."""


@dataclass(eq=False)
class _Worker:
    """What we know about a worker. It is stored as an attribute of the thread, task or future."""

    work: "weakref.ref[Any]"
    """The thread, task or future."""
    role: _Role
    start_lines: tuple[SourceLine, ...] | None
    """The stacks that started this worker and its ancestors. None if a callback started any of them."""
    has_no_input: bool
    """Whether its function gets no data, and so cannot be serving a particular request."""
    is_replaced: bool = False
    """Whether a successor has started. A replaced worker is never in `_dead_workers`."""
    is_long_lived: bool | None = None
    """None until `classify` has decided."""
    signature: str = ""
    """The signature of the worker's error, set by `note_death`."""


_siblings: Final[defaultdict[CodeType | None, deque[_Worker]]] = defaultdict(lambda: deque(maxlen=_MAX_SIBLINGS))
"""The most recently started workers of each function."""
_dead_workers: Final[list[_Worker]] = []
"""The long-lived workers that have died and are not replaced yet."""
_fork_lines: Final[list[SourceLine]] = []
"""The stack at which this process was forked. The child is inside those loops, but never iterates them."""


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
        _dead_workers.clear()
        _fork_lines[:] = map(SourceLine.of, frames.frames_of(sys._getframe()))

    def starting(thread: threading.Thread) -> None:
        function = vars(thread).get("_target") or thread.run
        args: Any = vars(thread).get("_args")
        if isinstance(thread, threading.Timer):
            function = thread.function
            args = thread.args
        if type(args) not in (tuple, list):
            args = ()
        _note_start(thread, function, *args)

    before(threading.Thread, "start", starting)
    watch(asyncio.BaseEventLoop, "create_task")
    after_import("uvloop", lambda module: watch(module.Loop, "create_task"))
    after_import("concurrent.futures.thread", lambda module: watch(module.ThreadPoolExecutor, "submit"))
    os.register_at_fork(after_in_child=forked)


def _note_start(work: object, function: object, *args: object) -> None:
    """Register a new worker, which runs a function or a coroutine."""
    if isinstance(function, functools.partial):
        function = function.func
    code = _code_of(function)
    role = _role_of(function, args)
    loop: Any = _get_running_loop()
    starter = current_thread() if loop is None else current_task(loop)  # None inside a callback
    _replace_predecessor(role, starter)
    worker = _Worker(weakref.ref(work), role, _start_lines(starter), _has_no_input(function, code))
    setattr(work, _WORKER_ATTRIBUTE, worker)
    _siblings[code].append(worker)


def _replace_predecessor(role: _Role, starter: object) -> None:
    """Mark at most one ending worker with the same role as replaced.

    A task's error may be reported long after its successor has started, so the search includes
    recent workers that are not yet known to be dead.
    """
    for sibling in (*_dead_workers, *_siblings[role.code]):
        if sibling.role == role and not sibling.is_replaced and _is_ending(sibling, starter):
            sibling.is_replaced = True
            if sibling in _dead_workers:
                _dead_workers.remove(sibling)
                Failures.of_process.add_worker(WorkerState.REPLACED, sibling.signature)
            break


def _role_of(function: object, args: Iterable[object]) -> _Role:
    inputs = list(args)
    if type(function) is CoroutineType:
        # The referents of a new coroutine include its arguments. `f_locals` would keep them alive.
        inputs += gc.get_referents(function)
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            inputs.append(cell.cell_contents)
    passed_codes = [_code_of(value) for value in inputs if type(value) in (FunctionType, MethodType, CoroutineType)]
    return _Role(_code_of(function), (*passed_codes, *[value for value in inputs if type(value) is str]))


def _code_of(function: object) -> CodeType | None:
    return getattr(function, "cr_code", None) or getattr(function, "__code__", None)


def _is_ending(worker: _Worker, starter: object) -> bool:
    """Tell whether a worker has failed, or starts its own successor."""
    work = worker.work()
    has_failed = bool(worker.signature) or getattr(work, "_exception", None) is not None
    return has_failed or (work is not None and work is starter)


def _start_lines(starter: object) -> tuple[SourceLine, ...] | None:
    """Return `_Worker.start_lines` for a worker that the thread or task `starter` is starting now."""
    inherited = getattr(getattr(starter, _WORKER_ATTRIBUTE, None), "start_lines", ())
    if starter is None or inherited is None:
        return None
    # The frames below a task are those of the event loop.
    outermost = getattr(starter.get_coro(), "cr_frame", None) if isinstance(starter, asyncio.Task) else None
    lines = dict.fromkeys(inherited)
    frame = sys._getframe().f_back
    while frame is not None:
        lines[SourceLine.of(frame)] = None
        frame = None if frame is outermost else frame.f_back
    return tuple(lines)


def classify(work: object, error: BaseException, futures: Callable[[], Iterable[Any]]) -> bool:
    """Return whether a failed worker was long-lived, deciding only once. `futures` lists the process's futures."""
    worker: _Worker | None = getattr(work, _WORKER_ATTRIBUTE, None)
    if worker is not None and worker.is_long_lived is None:
        worker.is_long_lived = _is_long_lived(worker, error, futures)
    return worker is not None and bool(worker.is_long_lived)


def note_death(work: object, signature: str) -> None:
    """Record the death of a long-lived worker, with the signature of its error."""
    worker: _Worker = getattr(work, _WORKER_ATTRIBUTE)
    if not worker.is_replaced:
        worker.signature = signature
        _dead_workers.append(worker)
        Failures.of_process.add_worker(WorkerState.DIED, signature)


def add_lost_workers() -> None:
    """Record the workers that are still not replaced, when the process or the run ends."""
    while _dead_workers:
        Failures.of_process.add_worker(WorkerState.LOST, _dead_workers.pop(0).signature)


def _is_long_lived(worker: _Worker, error: BaseException, futures: Callable[[], Iterable[Any]]) -> bool:
    lines = [line for line in frames.lines_of(error) if line.origin < CodeOrigin.STANDARD_LIBRARY]
    # The first function of a library may be a consumer's loop. Deeper loops read one reply, or follow its redirects.
    program_lines = [line for line in lines if line.is_own]
    library_lines = [line for line in lines if not line.is_own]
    broken_loops = _loops_around(program_lines + library_lines[:1])
    code = worker.role.code
    starts_successor = code is not None and code.co_name in (*code.co_names, *code.co_freevars) and bool(program_lines)
    if not (broken_loops or starts_successor):
        return False
    if worker.has_no_input and any(map(_is_endless, broken_loops)):  # such as a poller that the first request starts
        return True
    return not _was_started_on_demand(worker, futures)


def _was_started_on_demand(worker: _Worker, futures: Callable[[], Iterable[Any]]) -> bool:
    """Return whether a worker was started by a callback, or by a loop that some thread or task is still in."""
    if worker.start_lines is None:
        return True
    starts = [line for line in worker.start_lines if line not in _fork_lines and line.origin < CodeOrigin.SIMULATOR]
    files = [line.file for line in starts]
    stacks: list[Iterable[FrameType]] = [task.stack for task in waiters.tasks_of(futures())]
    stacks += map(frames.frames_of, real.current_frames().values())
    starting_loops = _loops_around(starts)
    running_lines = [SourceLine.of(frame) for stack in stacks for frame in stack if frame.f_code.co_filename in files]
    return any(loop in starting_loops for loop in _loops_around(running_lines))


def _has_no_input(function: object, code: CodeType | None) -> bool:
    """Return whether a function takes no input, or only a global as `self`, and so cannot serve a single request."""
    if code is None or code.co_freevars:
        return False
    parameters = inspect.getargs(code)
    if parameters.varargs or parameters.varkw:
        return False
    if parameters.args != ["self"]:
        return not parameters.args
    coroutine_frame = getattr(function, "cr_frame", None)
    owner = coroutine_frame.f_locals.get("self") if coroutine_frame else getattr(function, "__self__", function)
    # At the top level of a module, the variables of an accept loop are global too.
    callers = [frame for frame in frames.frames_of(sys._getframe()) if frame.f_code.co_name != "<module>"]
    return any(frame.f_globals.get(name) is owner for frame in callers for name in frame.f_code.co_names)


def _is_endless(loop: ast.stmt) -> bool:
    has_exit = any(isinstance(node, ast.Break | ast.Return) for node in ast.walk(loop))
    return isinstance(loop, ast.While) and isinstance(loop.test, ast.Constant) and not has_exit


def _loops_around(lines: Iterable[SourceLine]) -> list[ast.stmt]:
    """Return the loops that enclose these lines. The nodes are cached, so they can be compared by identity."""
    return [
        loop
        for line in lines
        for loop in statements_in(line.file, ast.While, ast.For, ast.AsyncFor)
        if spans(loop, line.number)
    ]
