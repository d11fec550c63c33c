"""Detect deadlocks among the threads and asyncio tasks ("waiters") of a process.

`install` starts tracking who holds each lock. When the process or the run ends, `inspection.py`
calls `add_deadlock`, which looks for two kinds of deadlock:

1. In the wait-for graph, every member of a group waits for another member, or for a lock whose
   holder has ended.
2. Nothing can wake any thread, and some waiter is in the middle of its work. A process whose
   workers merely wait for new jobs is idle, not deadlocked.

We learn what a waiter is waiting for from the function names and local variables on its stack.
A stale name would silently hide deadlocks, so the names of our own functions are kept in constants
that `tests/processes/test_own_names.py` checks. Other names belong to the standard library.

For a thread blocked in `future.result()`, for example, `waiter.calls` has the key "Future.result",
and `waiter.local("Future.result")` is that call's `self`. `local` returns None if the call is absent.

A correct program must not be reported. So a waiter whose dependencies are unknown, or that has a
timeout, is left out of the graph and assumed to make progress. If A and B wait for each other, C
waits for A, and D waits for a running thread, `_drop_wakeable` removes D and `_drop_bystanders` C.
"""

import asyncio
import functools
import gc
import inspect
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
from typing import Any, Final, NamedTuple

from simharness.processes.guest.failures import Failures
from simharness.processes.guest.ownership import Ownership
from simharness.processes.guest.waiters import Waiter, idle_loop_of, truncate_lines
from simharness.processes.shared.frames import CodeOrigin, SourceLine

_OWNERSHIP_ATTRIBUTE: Final = "_simharness_ownership"
_OUR_LOCK_CALLS: Final = ("Lock.acquire", "Lock.__enter__", "RLock.acquire", "RLock._acquire_restore")
"""The blocking methods of the lock classes that both runtimes define. The first also matches asyncio's lock."""
_OUR_THREAD_JOIN: Final = "ThreadHandle.join"
_OUR_FILE_LOCK_WAIT: Final = "_wait_for_file_lock"
_ACQUIRE_CALLS: Final = ("Semaphore.acquire", *_OUR_LOCK_CALLS)
_MID_WORK_CALLS: Final = (
    *("Future.result", "Future.exception", "wait", "as_completed"),
    *("Queue.put", "Queue.join", "Barrier.wait", _OUR_FILE_LOCK_WAIT),
)
"""Calls that wait for other code to finish. `Event.wait` and `Queue.get` are left out: idle workers wait there."""
_MAY_AWAIT: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR | inspect.CO_GENERATOR
_TIMEOUT_CLASS: Final = re.compile("timeout|cancelscope", re.IGNORECASE)
_TIMER_SEARCH_DEPTH: Final = 5
"""How many references we follow from a timer's callback in search of the task that it will cancel."""


class _Wait(NamedTuple):
    """A waiter's outgoing edges in the wait-for graph."""

    keys: Sequence[object]
    """The `Waiter.key` of each thread or task that it depends on. Empty if we do not know."""
    needs_all: bool = False
    """Whether all of them must make progress. Otherwise one is enough, as with a semaphore's holders."""
    lock: Any = None
    """The lock or semaphore that they hold. None if the waiter waits for them to finish."""


_WaitGraph = dict[Any, _Wait]
"""The wait-for graph, by `Waiter.key`: a task object, or the number of a thread."""


def install(current_thread: Callable[[], int]) -> None:
    """Track the holders of semaphores and asyncio locks. Each runtime tracks thread locks itself.

    `current_thread` returns the number of the running thread, which is the key of its `Waiter`.
    """
    for name, by_with in (("acquire", False), ("__enter__", True)):
        original = getattr(threading.Semaphore, name)
        setattr(threading.Semaphore, name, _wrap_acquire(original, current_thread, by_with=by_with))
    for kind in (threading.Semaphore, threading.BoundedSemaphore):
        kind.release = _wrap_release(kind.release, current_thread)
    for async_kind in (asyncio.Lock, asyncio.Semaphore):
        async_kind.acquire = _wrap_async_acquire(async_kind.acquire)
        async_kind.release = _wrap_release(async_kind.release, _current_task)


def _ownership(lock: Any) -> Ownership:
    """Return the record of a lock's holders. It has none once a non-holder has released the lock."""
    if not isinstance(lock, threading.Semaphore | asyncio.Semaphore | asyncio.Lock):
        return lock.ownership  # type: ignore[no-any-return]  # a lock of threads
    if _OWNERSHIP_ATTRIBUTE not in vars(lock):
        vars(lock)[_OWNERSHIP_ATTRIBUTE] = Ownership()
    ownership: Ownership = vars(lock)[_OWNERSHIP_ATTRIBUTE]
    return ownership


def _current_task() -> object:
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.current_task(loop)


def _wrap_acquire(original: Callable[..., bool], current: Callable[[], object], *, by_with: bool) -> Any:
    @functools.wraps(original)
    def acquire(lock: object, *args: Any, **kwargs: Any) -> bool:
        if is_acquired := original(lock, *args, **kwargs):
            _ownership(lock).acquired(current(), sys._getframe(1), by_with=by_with)
        return is_acquired

    return acquire


def _wrap_async_acquire(original: Callable[..., Any]) -> Any:
    @functools.wraps(original)
    async def acquire(lock: object) -> Any:
        result = await original(lock)
        frame = sys._getframe(1)
        by_with = frame.f_code.co_qualname == "_ContextManagerMixin.__aenter__"
        # If the event loop is the caller, this task exists only to acquire the lock for another task.
        if frame.f_code.co_flags & _MAY_AWAIT:
            _ownership(lock).acquired(_current_task(), sys._getframe(2) if by_with else frame, by_with=by_with)
        return result

    return acquire


def _wrap_release(original: Callable[..., None], current: Callable[[], object]) -> Any:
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
    waits = {waiter.key: wait for waiter in waiters if (wait := _find_dependencies(waiter, waiters)).keys}
    timed = _timed_tasks(waiters, waits) if waits else []
    blocked = {key: wait for key, wait in waits.items() if by_key[key].is_blocked and key not in timed}
    stuck = [by_key[key] for key in _stuck_waiters(blocked, by_key)]
    summary = "deadlock: these wait for each other, or for a lock that is never released"
    if not stuck and is_idle and all(_has_no_external_wakeup(waiter) for waiter in waiters):
        summary = "deadlock: nothing can wake any thread or task"
        stuck = [waiter for waiter in waiters if _is_blocked_mid_work(waiter)]
    if stuck:
        # Prefer the user's code, and do not let the signature depend on the order of the waiters.
        signature_line = min((waiter.line for waiter in stuck), key=lambda line: (line.origin, line))
        failures.add("deadlock", summary, at=signature_line, details=_describe_deadlock(stuck, waits, by_key))


# --- the wait-for graph ----------------------------------------------------------------------------------------------


def _find_dependencies(waiter: Waiter, waiters: Sequence[Waiter]) -> _Wait:
    """Work out from a waiter's stack which other waiters it depends on."""
    if (joined := _joined_thread(waiter)) is not None:
        return _Wait([thread.key for thread in waiters if thread.ident == joined.ident])
    if (lock := _awaited_lock(waiter)) is not None:
        return _wait_for_lock(waiter, lock)
    if isinstance(waiter.key, asyncio.Task):
        return _Wait(_awaited_tasks(waiter), needs_all=waiter.local("_wait", "return_when") != asyncio.FIRST_COMPLETED)
    if (future := waiter.local("Future.result") or waiter.local("Future.exception")) is not None:
        return _Wait([worker.key for worker in waiters if _works_on(worker, future)])
    return _Wait(())


def _joined_thread(waiter: Waiter) -> Any:
    """Return the thread or thread handle that a waiter is joining, or None."""
    for function in ("Thread.join", _OUR_THREAD_JOIN):
        if function in waiter.calls:
            return waiter.local(function)
    return None


def _awaited_lock(waiter: Waiter) -> Any:
    """Return the lock or semaphore that a waiter tries to acquire, or None."""
    if "_PySimpleQueue.get" in waiter.calls:  # its semaphore counts the items
        return None
    lock = next((waiter.local(function) for function in _ACQUIRE_CALLS if function in waiter.calls), None)
    if lock is waiter.local("Condition.wait", "waiter"):  # a private lock that `notify` releases
        return None
    return lock


def _is_thread_lifetime_lock(lock: Any) -> bool:
    """Before Python 3.13, each thread holds a lock while it lives. The interpreter's exit joins threads through it."""
    return any(code.co_name == "_set_tstate_lock" for _, code, _ in _ownership(lock).holders)


def _wait_for_lock(waiter: Waiter, lock: Any) -> _Wait:
    ownership = _ownership(lock)
    holders = [holder for holder, _, _ in ownership.holders]
    if _is_thread_lifetime_lock(lock):
        return _Wait(holders)
    # Waiting for a semaphore, or for a lock that the waiter itself holds, is a common way to wait
    # for a signal. Any thread may then release it, unless we have seen it used as a mutex.
    may_be_signal = waiter.key in holders or isinstance(lock, threading.Semaphore | asyncio.Semaphore)
    if may_be_signal and ownership.use != "mutex":
        return _Wait(())
    return _Wait(holders, lock=lock)


def _awaited_tasks(waiter: Waiter) -> list[object]:
    """Return the unfinished tasks that a task awaits: directly, or through `gather`, `wait`, `wait_for` or a task group."""
    futures = [waiter.key._fut_waiter, waiter.local("wait_for", "fut"), *(waiter.local("_wait", "fs") or ())]
    for function in ("TaskGroup.__aexit__", "TaskGroup._aexit"):
        futures += getattr(waiter.local(function), "_tasks", ())
    for future in futures:  # the list grows, because calls of `gather` can be nested
        futures += getattr(future, "_children", ())
    tasks = dict.fromkeys(future for future in futures if isinstance(future, asyncio.Task) and not future.done())
    return [*tasks]


def _works_on(worker: Waiter, future: object) -> bool:
    """Return whether a pool thread is running a future's job, or could take that job from its queue."""
    for frame in worker.stack:
        if frame.f_code.co_qualname == "_worker" and frame.f_globals["__name__"] == "concurrent.futures.thread":
            jobs = [frame.f_locals.get("work_item"), *_queued_items(frame.f_locals["work_queue"])]
            return any(getattr(job, "future", None) is future for job in jobs)
    return False


def _queued_items(queue: Any) -> list[object]:
    """Return the items of a `SimpleQueue` without removing them."""
    if hasattr(queue, "_queue"):
        return [*queue._queue]
    # The C implementation shows its items only to the garbage collector, before 3.13 inside a list.
    items: list[object] = []
    for referent in gc.get_referents(queue):
        items += referent if isinstance(referent, list) else [referent]
    return items


def _timed_tasks(waiters: Sequence[Waiter], waits: _WaitGraph) -> list[object]:
    """Return the tasks that a timer may cancel or wake, and the tasks that they await."""
    tasks = [waiter for waiter in waiters if isinstance(waiter.key, asyncio.Task)]
    timed = [task.key for task in tasks if any(task.local(call, "timeout_handle") for call in ("wait_for", "_wait"))]
    for loop in dict.fromkeys(task.key.get_loop() for task in tasks):
        for part in _timer_parts(loop):
            roots = (part, getattr(part, "__self__", None), getattr(part, "__closure__", None))
            timed += _tasks_in(roots, _TIMER_SEARCH_DEPTH)
    for task in timed:  # the list grows during the loop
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


def _stuck_waiters(waits: _WaitGraph, by_key: dict[Any, Waiter]) -> list[object]:
    """Return the keys of the waiters that cause a deadlock. `waits` covers those that block without a timeout."""
    return [*_drop_bystanders(_drop_wakeable(waits, by_key), by_key)]


def _drop_wakeable(waits: _WaitGraph, by_key: dict[Any, Waiter]) -> _WaitGraph:
    """Repeatedly remove the waiters whose dependencies can still make progress."""
    while True:
        stuck = {}
        for waiter_key, wait in waits.items():
            # A dependency makes no progress if it is still in the graph, or ended while holding the lock.
            never_ready = [key in waits or (key not in by_key and _has_ended(key, wait)) for key in wait.keys]
            is_stuck = any(never_ready) if wait.needs_all else all(never_ready)
            if is_stuck:
                stuck[waiter_key] = wait
        if len(stuck) == len(waits):
            return waits
        waits = stuck


def _drop_bystanders(waits: _WaitGraph, by_key: dict[Any, Waiter]) -> _WaitGraph:
    """Repeatedly remove the waiters that only queue up behind a deadlock."""
    while True:
        awaited = {key for wait in waits.values() for key in wait.keys}
        involved = {}
        for waiter_key, wait in waits.items():
            needs_ended_holder = any(key not in by_key for key in wait.keys)
            if waiter_key in awaited or needs_ended_holder:
                involved[waiter_key] = wait
        if len(involved) == len(waits):
            return waits
        waits = involved


def _has_ended(key: object, wait: _Wait) -> bool:
    """Return whether a key without a `Waiter` is a lock holder that has ended, rather than a task yet to start."""
    if wait.lock is None:
        return False
    is_thread = isinstance(key, int)
    return is_thread or (isinstance(key, asyncio.Task) and key.done())


# --- a process that nothing can wake ---------------------------------------------------------------------------------


def _has_no_external_wakeup(waiter: Waiter) -> bool:
    """Return whether only other code of the process can wake a waiter: not the network, a timer or a signal."""
    if isinstance(waiter.key, asyncio.Task):
        return True  # the thread of its event loop decides
    if (loop := idle_loop_of(waiter)) is not None:
        return len(loop._selector.get_map()) == 1  # the pipe that wakes the loop
    calls = (*_ACQUIRE_CALLS, _OUR_THREAD_JOIN, _OUR_FILE_LOCK_WAIT)
    return waiter.waits_in_process or any(function in waiter.calls for function in calls)


def _is_blocked_mid_work(waiter: Waiter) -> bool:
    """Return whether a waiter has unfinished work, as opposed to being idle."""
    if _joined_thread(waiter) is not None:  # the other thread may be idle
        return False
    lock = _awaited_lock(waiter)
    if lock is not None:
        return not _is_thread_lifetime_lock(lock)
    if isinstance(waiter.key, asyncio.Task) and "wait" in waiter.calls:  # `asyncio.wait` may wait for idle tasks
        return False
    return any(function in waiter.calls for function in _MID_WORK_CALLS)


# --- the report ------------------------------------------------------------------------------------------------------


def _describe_deadlock(stuck: Sequence[Waiter], waits: _WaitGraph, by_key: dict[Any, Waiter]) -> str:
    lines = []
    for waiter in stuck:
        lines.append(f"{waiter.name} waits {waiter.line.quoted()}")
        if waiter.key in waits:
            lines.append(f"  for {_describe_wait(waits[waiter.key], by_key, stuck)}")
    return "\n".join(f"  {line}" for line in truncate_lines(lines))


def _describe_wait(wait: _Wait, by_key: dict[Any, Waiter], stuck: Sequence[Waiter]) -> str:
    """Return what a waiter waits for: a lock with its holder, or other threads or tasks."""
    if wait.lock is None:
        return ", ".join([waiter.name for waiter in stuck if waiter.key in wait.keys]) or "a thread or task that waits"
    holder, code, number = _ownership(wait.lock).holders[0]
    line = SourceLine(code.co_filename, number, code.co_qualname)
    holder_name = by_key[holder].name if holder in by_key else "a thread or task that has ended"
    where = f" at {line}" if line.origin < CodeOrigin.STANDARD_LIBRARY else ""
    noun = "semaphore" if isinstance(wait.lock, threading.Semaphore | asyncio.Semaphore) else "lock"
    name = _find_lock_name(wait.lock, stuck)
    lock_name = f"the {noun} `{name}`" if name else f"a {noun}"
    return f"{lock_name}, which {holder_name} acquired{where}"


def _find_lock_name(lock: object, waiters: Sequence[Waiter]) -> str:
    """Return the name of a variable or attribute that refers to a lock, or an empty string.

    Outer frames are searched first, because inner frames tend to know the lock only as a parameter.
    """
    for waiter in waiters:
        for frame in waiter.stack:
            if SourceLine.of(frame).origin < CodeOrigin.STANDARD_LIBRARY:
                for name, value in _named_values(frame):
                    if value is lock:
                        return name
    return ""


def _named_values(frame: FrameType) -> list[tuple[str, object]]:
    """Return a frame's globals, its locals and the attributes of its locals, bypassing any `__getattr__`."""
    values = [*frame.f_globals.items(), *frame.f_locals.items()]
    for name, variable in frame.f_locals.items():
        if any("__dict__" in vars(kind) for kind in type(variable).__mro__):
            attributes = object.__getattribute__(variable, "__dict__")
            values += [(f"{name}.{attribute}", value) for attribute, value in attributes.items()]
    return values
