"""Notes the line that starts each callback, task, thread and job of a pool.

Such work may run only code of the standard library, as `loop.call_soon(future.set_result, 1)` does. If it fails, its traceback
has no line of the program or of a package. The signature of the failure then names the line that started it.
"""

import asyncio
import concurrent.futures
import functools
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.guest.hooks import before, replace
from simharness.processes.shared.frames import CodeOrigin, SourceLine

_STARTED_AT: Final = "_simharness_started_at"
_ASYNCIO_DIRECTORY: Final = asyncio.__file__.removesuffix("__init__.py")


class _EmptyTraceback(list[Any]):
    """Carries a handle's start line, since `asyncio.Handle` has slots. asyncio ignores an empty source traceback."""


def install() -> None:
    """Note the start of all such work from now on."""
    loop = asyncio.BaseEventLoop
    for name in ("call_soon", "call_soon_threadsafe", "call_later", "call_at"):
        replace(loop, name, _wrap_scheduling(getattr(loop, name)))
    replace(loop, "create_task", _wrap_create_task(loop.create_task))
    before(threading.Thread, "start", _store_start_line)
    before(concurrent.futures.Future, "__init__", _store_start_line)


def started_at(work: object) -> list[SourceLine]:
    """Return the line that started a handle, task, thread or pool future as a one-line stack. It is empty if unknown."""
    if isinstance(work, asyncio.Handle):
        work = work._source_traceback  # type: ignore[attr-defined]  # private, so it has no stub
    line = getattr(work, _STARTED_AT, None)
    return [] if line is None else [line]


def _store_start_line(work: object, *_: object, **__: object) -> None:
    """Store on `work` the innermost running line outside the standard library and the simulator."""
    frame = sys._getframe().f_back
    while frame is not None and SourceLine.of(frame).origin >= CodeOrigin.STANDARD_LIBRARY:
        frame = frame.f_back
    if frame is not None:
        setattr(work, _STARTED_AT, SourceLine.of(frame))


def _wrap_scheduling(schedule: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(schedule)
    def scheduled(*args: Any, **kwargs: Any) -> Any:
        handle = schedule(*args, **kwargs)
        caller = sys._getframe().f_back
        # Nearly all callbacks are asyncio's own, such as the steps of tasks. They must stay cheap.
        if handle._source_traceback is None and caller and not caller.f_code.co_filename.startswith(_ASYNCIO_DIRECTORY):
            handle._source_traceback = _EmptyTraceback()
            _store_start_line(handle._source_traceback)
        return handle

    return scheduled


def _wrap_create_task(create: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(create)
    def created(*args: Any, **kwargs: Any) -> Any:
        task = create(*args, **kwargs)
        if isinstance(task, asyncio.Task):  # a task factory may return anything
            _store_start_line(task)
        return task

    return created
