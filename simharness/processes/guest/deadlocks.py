"""Finds threads and tasks that wait for each other, when a process or the run ends (ruling PG3).

There are two kinds of deadlock. In the wait-for graph, each member of a group waits for another member, or for a lock whose holder
has ended. Or nothing can wake any thread of the process, and one of them waits for more than new work.
"""

import asyncio
import functools
import gc
import inspect
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.ownership import Ownership
from simharness.processes.guest.waiters import Waiter, idle_loop_of, truncate_lines
from simharness.processes.shared.frames import CodeOrigin, SourceLine

_OWNERSHIP: Final = "_simharness_ownership"
_ACQUIRING: Final = ("Semaphore.acquire", "Lock.acquire", "Lock.__enter__", "RLock.acquire", "RLock._acquire_restore")
_NEEDS_ANOTHER: Final = (
    *("Future.result", "Future.exception", "wait", "as_completed"),
    *("Queue.put", "Queue.join", "Barrier.wait", "_wait_for_file_lock"),
)
"""Calls that wait for other code to finish its work. `Event.wait` and `Queue.get` also wait for work, which may never come."""
_MAY_AWAIT: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR | inspect.CO_GENERATOR
_TIMEOUT_CLASS: Final = re.compile("timeout|cancelscope", re.IGNORECASE)


class _Wait(NamedTuple):
    """The threads or tasks that a waiter depends on."""

    keys: Sequence[object]
    needs_all: bool = False
    """Whether each of them must continue. Else one is enough, as for the holders of a semaphore."""
    lock: Any = None


def install(current_thread: Callable[[], int]) -> None:
    """Record the holders of semaphores and of asyncio's locks. Each runtime gives the locks of threads an `ownership` itself.

    `current_thread` returns the number of the running thread, which is the key of its `Waiter`.
    """
    for name, by_with in (("acquire", False), ("__enter__", True)):
        setattr(
            threading.Semaphore, name, _acquiring(getattr(threading.Semaphore, name), current_thread, by_with=by_with)
        )
    for kind in (threading.Semaphore, threading.BoundedSemaphore):
        kind.release = _releasing(kind.release, current_thread)
    for async_kind in (asyncio.Lock, asyncio.Semaphore):
        async_kind.acquire = _acquiring_in_task(async_kind.acquire)
        async_kind.release = _releasing(async_kind.release, _current_task)


def _ownership(lock: Any) -> Ownership:
    if not isinstance(lock, threading.Semaphore | asyncio.Semaphore | asyncio.Lock):
        return lock.ownership  # type: ignore[no-any-return]  # a lock of threads
    if _OWNERSHIP not in vars(lock):
        vars(lock)[_OWNERSHIP] = Ownership()
    ownership: Ownership = vars(lock)[_OWNERSHIP]
    return ownership


def _current_task() -> object:
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.current_task(loop)


def _acquiring(original: Callable[..., bool], current: Callable[[], object], *, by_with: bool) -> Any:
    @functools.wraps(original)
    def acquire(lock: object, *args: Any, **kwargs: Any) -> bool:
        if is_acquired := original(lock, *args, **kwargs):
            _ownership(lock).acquired(current(), sys._getframe(1), by_with=by_with)
        return is_acquired

    return acquire


def _acquiring_in_task(original: Callable[..., Any]) -> Any:
    @functools.wraps(original)
    async def acquire(lock: object) -> Any:
        result = await original(lock)
        frame = sys._getframe(1)
        by_with = frame.f_code.co_qualname == "_ContextManagerMixin.__aenter__"
        if (
            frame.f_code.co_flags & _MAY_AWAIT
        ):  # else the event loop is the caller: a task only acquires, for another one
            _ownership(lock).acquired(_current_task(), sys._getframe(2) if by_with else frame, by_with=by_with)
        return result

    return acquire


def _releasing(original: Callable[..., None], current: Callable[[], object]) -> Any:
    @functools.wraps(original)
    def release(lock: object, *args: Any, **kwargs: Any) -> None:
        _ownership(lock).released(current())
        original(lock, *args, **kwargs)

    return release


def add_deadlock(failures: Failures, waiters: Sequence[Waiter], *, is_idle: bool) -> None:
    """Record the deadlock among the threads and tasks of a process, if there is one.

    `is_idle` says that no thread runs, can run, or has a timeout.
    """
    by_key = {waiter.key: waiter for waiter in waiters}
    waits = {waiter.key: wait for waiter in waiters if (wait := _wait_of(waiter, waiters)).keys}
    timed = _timed_tasks(waiters, waits) if waits else []
    blocked = {key: wait for key, wait in waits.items() if by_key[key].is_blocked and key not in timed}
    stuck = [by_key[key] for key in _stuck_waiters(blocked, by_key)]
    summary = "deadlock: these wait for each other, or for a lock that is never released"
    if not stuck and is_idle and all(_waits_inside(waiter) for waiter in waiters):
        summary = "deadlock: nothing can wake any thread or task"
        stuck = [waiter for waiter in waiters if _needs_another(waiter)]
    if stuck:
        lines = []
        for waiter in stuck:
            lines.append(f"{waiter.name} waits {waiter.line.quoted()}")
            if waiter.key in waits:
                lines.append(f"  for {_describe(waits[waiter.key], by_key, stuck)}")
        first = min((waiter.line for waiter in stuck), key=lambda line: (line.origin, line))
        failures.add("deadlock", summary, at=first, details="\n".join(f"  {line}" for line in truncate_lines(lines)))


# --- the wait-for graph ----------------------------------------------------------------------------------------------


def _wait_of(waiter: Waiter, waiters: Sequence[Waiter]) -> _Wait:
    """Return what a waiter depends on. It has no keys if that is not known."""
    if (joined := _joined_by(waiter)) is not None:
        return _Wait([thread.key for thread in waiters if thread.ident == joined.ident])
    if (lock := _lock_of(waiter)) is not None:
        return _wait_for_lock(waiter, lock)
    if isinstance(waiter.key, asyncio.Task):
        return _Wait(_awaited_tasks(waiter), needs_all=waiter.local("_wait", "return_when") != asyncio.FIRST_COMPLETED)
    if (future := waiter.local("Future.result") or waiter.local("Future.exception")) is not None:
        return _Wait([worker.key for worker in waiters if _works_on(worker, future)])
    return _Wait(())


def _joined_by(waiter: Waiter) -> Any:
    """Return the thread, or the handle of the thread, for whose end a waiter waits; or None."""
    return next((waiter.local(join) for join in ("Thread.join", "ThreadHandle.join") if join in waiter.calls), None)


def _lock_of(waiter: Waiter) -> Any:
    """Return the lock or semaphore that a waiter tries to acquire, or None."""
    if "_PySimpleQueue.get" in waiter.calls:  # its semaphore counts the items
        return None
    lock = next((waiter.local(function) for function in _ACQUIRING if function in waiter.calls), None)
    return None if lock is waiter.local("Condition.wait", "waiter") else lock


def _wait_for_lock(waiter: Waiter, lock: Any) -> _Wait:
    ownership = _ownership(lock)
    holders = [holder for holder, _, _ in ownership.holders]
    if any(
        code.co_name == "_set_tstate_lock" for _, code, _ in ownership.holders
    ):  # the exit joins threads so before Python 3.13
        return _Wait(holders)
    # Without a sign that it is a mutex, other code may still release it: that is the usual way to use it as a signal.
    may_be_signal = waiter.key in holders or isinstance(lock, threading.Semaphore | asyncio.Semaphore)
    return _Wait(()) if may_be_signal and ownership.use != "mutex" else _Wait(holders, lock=lock)


def _awaited_tasks(waiter: Waiter) -> list[object]:
    """Return the unfinished tasks that a task awaits: directly, or through `gather`, `wait`, `wait_for` or a task group."""
    futures = [waiter.key._fut_waiter, waiter.local("wait_for", "fut"), *(waiter.local("_wait", "fs") or ())]
    for function in ("TaskGroup.__aexit__", "TaskGroup._aexit"):
        futures += getattr(waiter.local(function), "_tasks", ())
    for future in futures:
        futures += getattr(future, "_children", ())
    tasks = dict.fromkeys(future for future in futures if isinstance(future, asyncio.Task) and not future.done())
    return [*tasks]


def _works_on(worker: Waiter, future: object) -> bool:
    """Return whether a thread of a pool runs the job of a future, or may take it from the queue."""
    for frame in worker.stack:
        if frame.f_code.co_qualname == "_worker" and frame.f_globals["__name__"] == "concurrent.futures.thread":
            jobs = [frame.f_locals.get("work_item"), *_items_of(frame.f_locals["work_queue"])]
            return any(getattr(job, "future", None) is future for job in jobs)
    return False


def _items_of(queue: Any) -> list[object]:
    """Return what a `SimpleQueue` holds. The one in C shows its items only to the garbage collector, before 3.13 in a list."""
    parts = gc.get_referents(queue) if not hasattr(queue, "_queue") else [[*queue._queue]]
    return [item for part in parts for item in (part if isinstance(part, list) else (part,))]


def _timed_tasks(waiters: Sequence[Waiter], waits: dict[Any, _Wait]) -> list[object]:
    """Return the tasks that a timer may cancel or wake, and the tasks that they await."""
    tasks = [waiter for waiter in waiters if isinstance(waiter.key, asyncio.Task)]
    timed = [task.key for task in tasks if any(task.local(call, "timeout_handle") for call in ("wait_for", "_wait"))]
    for loop in dict.fromkeys(task.key.get_loop() for task in tasks):
        for part in _timer_parts(loop):
            timed += _tasks_in((part, getattr(part, "__self__", None), getattr(part, "__closure__", None)), depth=5)
    for task in timed:
        if task in waits and waits[task].lock is None:
            timed += [awaited for awaited in waits[task].keys if awaited not in timed]
    return timed


def _timer_parts(loop: Any) -> list[object]:
    """Return the callbacks of a loop's timers, and their arguments."""
    if isinstance(loop, asyncio.BaseEventLoop):
        # A timer that has expired is among the ready handles until it runs.
        timers = [timer for timer in (*vars(loop)["_scheduled"], *vars(loop)["_ready"]) if not timer.cancelled()]
        return [part for timer in timers for part in (timer._callback, timer._args)]
    # uvloop shows its timers only to the garbage collector. A timer drops its callback when it fires or is cancelled.
    return gc.get_referents(*[timer for timer in gc.get_objects() if type(timer).__name__ == "TimerHandle"])


def _tasks_in(value: object, depth: int) -> Iterator[object]:
    """Yield the tasks in a value, looking into containers and into the timeout objects of any library."""
    kind = type(value)
    if issubclass(kind, asyncio.Task):
        yield value
    elif depth and (kind.__name__ in {"tuple", "list", "set", "dict", "cell"} or _TIMEOUT_CLASS.search(kind.__name__)):
        for part in gc.get_referents(value):
            yield from _tasks_in(part, depth - 1)


def _stuck_waiters(waits: dict[Any, _Wait], by_key: dict[Any, Waiter]) -> list[object]:
    """Return the waiters that can never continue, without those that only wait for such a group."""

    def is_stuck(wait: _Wait) -> bool:
        never_ready = [key in waits or (key not in by_key and _has_ended(key, wait)) for key in wait.keys]
        return any(never_ready) if wait.needs_all else all(never_ready)

    while len(rest := {key: wait for key, wait in waits.items() if is_stuck(wait)}) < len(waits):
        waits = rest
    while True:
        awaited = {key for wait in waits.values() for key in wait.keys}
        rest = {key: wait for key, wait in waits.items() if key in awaited or not by_key.keys() >= {*wait.keys}}
        if len(rest) == len(waits):
            return [*waits]
        waits = rest


def _has_ended(key: object, wait: _Wait) -> bool:
    """Return whether a thread or task that is not a waiter has ended with a lock. Else it has not started."""
    return wait.lock is not None and (isinstance(key, int) or (isinstance(key, asyncio.Task) and key.done()))


# --- a process that nothing can wake ---------------------------------------------------------------------------------


def _waits_inside(waiter: Waiter) -> bool:
    """Return whether only other code of the process can wake a waiter: not the network, a timer or a signal."""
    if isinstance(waiter.key, asyncio.Task):
        return True  # the thread of its event loop decides
    if (loop := idle_loop_of(waiter)) is not None:
        return len(loop._selector.get_map()) == 1  # the pipe that wakes the loop
    calls = (*_ACQUIRING, "ThreadHandle.join", "_wait_for_file_lock")
    return waiter.waits_in_process or any(function in waiter.calls for function in calls)


def _needs_another(waiter: Waiter) -> bool:
    if _joined_by(waiter) is not None:  # the other thread may be idle
        return False
    lock = _lock_of(waiter)
    if lock is not None:
        return all(code.co_name != "_set_tstate_lock" for _, code, _ in _ownership(lock).holders)
    if isinstance(waiter.key, asyncio.Task) and "wait" in waiter.calls:  # `asyncio.wait` may wait for idle tasks
        return False
    return any(function in waiter.calls for function in _NEEDS_ANOTHER)


# --- the report ------------------------------------------------------------------------------------------------------


def _describe(wait: _Wait, by_key: dict[Any, Waiter], stuck: Sequence[Waiter]) -> str:
    """Return what a waiter waits for: a lock with its holder, or other threads or tasks."""
    if wait.lock is None:
        return ", ".join([waiter.name for waiter in stuck if waiter.key in wait.keys]) or "a thread or task that waits"
    holder, code, number = _ownership(wait.lock).holders[0]
    line = SourceLine(code.co_filename, number, code.co_qualname)
    who = by_key[holder].name if holder in by_key else "a thread or task that has ended"
    where = f" at {line}" if line.origin < CodeOrigin.STANDARD_LIBRARY else ""
    noun = "semaphore" if isinstance(wait.lock, threading.Semaphore | asyncio.Semaphore) else "lock"
    name = _name_of(wait.lock, stuck)
    return f"{f'the {noun} `{name}`' if name else f'a {noun}'}, which {who} acquired{where}"


def _name_of(lock: object, waiters: Sequence[Waiter]) -> str:
    """Return a variable or an attribute that holds a lock. Outer frames come first, since inner ones have only parameters."""
    for frame in (frame for waiter in waiters for frame in waiter.stack):
        if SourceLine.of(frame).origin < CodeOrigin.STANDARD_LIBRARY:
            variables = [*frame.f_globals.items(), *frame.f_locals.items()]
            attributes = [
                (f"{name}.{attribute}", part)
                for name, value in frame.f_locals.items()
                if any("__dict__" in vars(kind) for kind in type(value).__mro__)
                for attribute, part in object.__getattribute__(value, "__dict__").items()
            ]
            for name, value in (*variables, *attributes):
                if value is lock:
                    return name
    return ""
