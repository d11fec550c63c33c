"""Describe a program's threads and asyncio tasks ("waiters"), and where each of them waits.

Each runtime lists its threads, and `tasks_of` adds the tasks. `deadlocks.py` analyses them, and
`describe` summarises them for the report. The function names that this module looks for on stacks
all belong to the standard library.
"""

import asyncio
import re
from collections.abc import Iterable, Sequence
from functools import cached_property
from types import FrameType
from typing import Any, Final, NamedTuple

from simharness.processes.shared import frames
from simharness.processes.shared.frames import CodeOrigin, SourceLine

MAX_LINES: Final = 12
"""The maximum number of report lines about one program's waiters."""
_MAX_NAMES: Final = 2
_ADDRESS: Final = re.compile(r"(0x)?[0-9][0-9a-fA-F]{7,}")


def name_of(noun: str, name: object) -> str:
    """Return a label such as `task Task-1`. Any `id()` in the name is masked, because it differs between runs."""
    return f"{noun} {_ADDRESS.sub('...', str(name))}"


class Waiter:
    """A suspended thread or task. Its properties are cached, so discard it once the program continues.

    Args:
        key: The task, or the number of the thread.
        name: Such as `thread MainThread`.
        stack: Its frames, the outermost first.
        is_blocked: Whether it waits without a timeout, and cannot continue now.
        ident: The thread's `threading.get_ident()`. Unlike `key`, it may be reused by a later thread.
        waits_in_process: Whether the kernel knows that only another thread of the process can wake it.
    """

    def __init__(
        self,
        key: Any,
        name: str,
        stack: Sequence[FrameType],
        *,
        is_blocked: bool,
        ident: int | None = None,
        waits_in_process: bool = False,
    ) -> None:
        self.key = key
        self.name = name
        self.stack = stack
        self.is_blocked = is_blocked
        self.ident = ident
        self.waits_in_process = waits_in_process

    @cached_property
    def line(self) -> SourceLine:
        """The line to report as the waiting place, preferably in the user's code."""
        lines = [SourceLine.of(frame) for frame in self.stack]
        line = frames.nearest(lines)
        if line.origin is CodeOrigin.STANDARD_LIBRARY:  # the thread's function says more than `Condition.wait`
            return next((outer for outer in lines if outer.origin is line.origin and not _starts_thread(outer)), line)
        return line

    @cached_property
    def calls(self) -> dict[str, FrameType]:
        """The blocking call: the standard library and simulator frames at the inner end of the stack, by qualified name."""
        calls: dict[str, FrameType] = {}
        for frame in reversed(self.stack):
            if SourceLine.of(frame).origin < CodeOrigin.STANDARD_LIBRARY:
                break
            calls.setdefault(frame.f_code.co_qualname, frame)
        return calls

    def local(self, function: str, name: str = "self") -> Any:
        """Return a local variable of a function in `calls`. None if the function or the variable is absent."""
        return self.calls[function].f_locals.get(name) if function in self.calls else None


class Threads(NamedTuple):
    """The threads of a process, as its runtime sees them."""

    waiters: list[Waiter]
    """The threads that run Python code, in the order of their start."""
    is_idle: bool
    """Whether all of them are blocked, and no timer and no thread of a C library can wake one."""


def _starts_thread(line: SourceLine) -> bool:
    return line.file.startswith("<") or line.function in {"Thread._bootstrap", "Thread._bootstrap_inner", "Thread.run"}


def tasks_of(futures: Iterable[object]) -> list[Waiter]:
    """Return a waiter for each unfinished task among `futures`, sorted so that `Task-2` precedes `Task-10`."""
    waiters = []
    for task in futures:
        if isinstance(task, asyncio.Task) and not task.done() and not task.get_loop().is_closed():
            awaited = task._fut_waiter  # type: ignore[attr-defined]  # private, so it has no stub
            if stack := await_chain(task.get_coro()):
                is_blocked = awaited is not None and not awaited.done()
                waiters.append(Waiter(task, name_of("task", task.get_name()), stack, is_blocked=is_blocked))
    return sorted(waiters, key=lambda waiter: (len(waiter.name), waiter.name, waiter.line))


def await_chain(awaitable: Any) -> list[FrameType]:
    """Return the frames of a coroutine and of those that it awaits."""
    if (frame := getattr(awaitable, "cr_frame", None)) is not None:
        return [frame, *await_chain(getattr(awaitable, "cr_await", None))]
    if (frame := getattr(awaitable, "gi_frame", None)) is not None:
        return [frame, *await_chain(getattr(awaitable, "gi_yieldfrom", None))]
    return []


def describe(waiters: Sequence[Waiter]) -> list[str]:
    """Return one line for each place where threads or tasks wait, the program's own code first."""
    names: dict[SourceLine, list[str]] = {}
    has_tasks = any(isinstance(waiter.key, asyncio.Task) for waiter in waiters)
    for waiter in sorted(waiters, key=lambda waiter: waiter.line.origin):
        is_idle_worker = waiter.local("_worker", "work_queue") is not None and "_WorkItem.run" not in waiter.calls
        # An idle event loop's tasks are more informative than its thread.
        if is_idle_worker or (has_tasks and idle_loop_of(waiter)):
            continue
        names.setdefault(waiter.line, []).append(waiter.name)
    lines = []
    for line, group in names.items():
        omitted = f" and {len(group) - _MAX_NAMES} more" if len(group) > _MAX_NAMES else ""
        lines.append(f"{', '.join(group[:_MAX_NAMES])}{omitted} {line.quoted()}")
    return truncate_lines(lines)


def truncate_lines(lines: list[str]) -> list[str]:
    """Return the first `MAX_LINES` lines, and how many are left out."""
    return lines if len(lines) <= MAX_LINES else [*lines[:MAX_LINES], f"and {len(lines) - MAX_LINES} more lines"]


def idle_loop_of(waiter: Waiter) -> Any:
    """Return the event loop of a thread that waits for the loop's next event, or None."""
    return None if "Handle._run" in waiter.calls else waiter.local("BaseEventLoop._run_once")
