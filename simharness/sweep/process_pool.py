"""A process pool for one command. It returns results in the order of the items, and all its processes end with the command.

Only the parent handles Ctrl-C; it then kills its workers at once. If the parent is killed, even by SIGKILL, each worker detects
this and ends.
"""

import os
import signal
from collections.abc import Callable, Iterator
from functools import cache
from multiprocessing import get_context, parent_process, resource_tracker
from multiprocessing.connection import Connection, wait
from threading import Thread
from typing import Any, Final, TypeVar, cast

from simharness.core.errors import InputError
from simharness.core.garbage_collection import collect_rarely
from simharness.core.signals import signals_blocked

Item = TypeVar("Item")
Found = TypeVar("Found")

_AHEAD: Final = 4
"""The most items for each process that may be started before the oldest one is finished."""

_ENDING: Final = (signal.SIGTERM, signal.SIGHUP)


class _Worker:
    """A worker process, and the parent's end of its pipe."""

    def __init__(self, function: Callable[[Any], object], start: Callable[[], object]) -> None:
        context = get_context("spawn")  # a fork would copy the threads of the progress bar
        self.pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs, function, start), daemon=True)
        self._process.start()
        theirs.close()

    def begin(self, item: object) -> None:
        """Send the next item."""
        self._item = item
        self.pipe.send(item)

    def answer(self) -> Any:
        """Return the result of the current item, or the exception that it has raised.

        Raises:
            InputError: If the process has ended.
            KeyboardInterrupt: If a signal to the whole process group has ended it.
        """
        try:
            return self.pipe.recv()
        except (EOFError, ConnectionError):
            self._process.join()
            if self._process.exitcode in [-number for number in _ENDING]:
                raise KeyboardInterrupt from None
            rule = (
                f"a worker process ended by itself, exit code {self._process.exitcode}, in {describe_item(self._item)}"
            )
            raise InputError(file="(system)", field="(processes)", rule=rule) from None

    def end(self) -> None:
        """Kill the process at once."""
        self._process.kill()
        self._process.join()
        self.pipe.close()


def ordered(
    function: Callable[[Item], Found], items: Iterator[Item], jobs: int, *, start: Callable[[], object] = int
) -> Iterator[Found]:
    """Yield the result of a function for each item, in order. Up to `jobs` processes run it; each first calls `start`.

    Raises:
        Exception: If an item, or `start`, has raised it.
        InputError: If a process is killed from outside.
    """
    workers: list[_Worker] = []
    idle: list[_Worker] = []
    busy: dict[Connection, tuple[int, _Worker]] = {}
    done: dict[int, Found] = {}
    todo, due = enumerate(items), 0
    try:
        while True:
            while len(busy) < jobs and len(busy) + len(done) < jobs * _AHEAD:
                place, item = next(todo, (-1, None))
                if place < 0:
                    break
                if not idle:
                    resource_tracker.ensure_running()  # else the first worker would start it, which unblocks the signals
                    with signals_blocked():  # until the worker is in the list of those that are killed at the end
                        workers.append(_Worker(function, start))
                    idle.append(workers[-1])
                worker = idle.pop()
                worker.begin(item)
                busy[worker.pipe] = place, worker
            if due in done:
                found = done.pop(due)
                if isinstance(found, Exception):  # only now, so that the error does not depend on the number of workers
                    raise found
                yield found
                due += 1
            elif busy:
                for pipe in wait([*busy]):
                    place, worker = busy.pop(cast("Connection", pipe))
                    done[place] = worker.answer()
                    idle.append(worker)
            else:
                return
    finally:
        for worker in workers:
            worker.end()


def describe_item(item: object) -> str:
    """Return the words for an item in an error: its seed, if it has one."""
    return f"the run of seed {item.seed}" if hasattr(item, "seed") else "one of its runs"


def _serve(pipe: Connection, function: Callable[[Any], object], start: Callable[[], object]) -> None:
    """Run a worker: process items until the pipe is closed."""
    Thread(target=_end_with_parent, daemon=True).start()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _ENDING)
    collect_rarely()
    started = cache(start)  # if it raises, it is called again for the next item
    while True:
        try:
            item = pipe.recv()
            started()
            pipe.send(function(item))
        except EOFError:
            return
        except Exception as error:  # noqa: BLE001  # the parent raises it
            pipe.send(error)


def _end_with_parent() -> None:
    """Wait until the parent ends, which closes a pipe that only it holds open; then end at once."""
    parent = parent_process()
    assert parent is not None, "a worker was started by somebody"
    parent.join()
    os._exit(1)
