"""Measures the coverage of a program without changing its run.

The package `coverage` runs in the program's process, where random bytes, hashes, clocks and locks are simulated. Whatever it took
of them would be missing for the program, and a failure would not replay under `coverage run`.
"""

import atexit
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from simharness.processes.host.event_log import EventLog
from simharness.processes.patched.scheduler import ThreadScheduler
from simharness.processes.python import object_hashes, real
from simharness.processes.python.randomness import SystemRandomness


def start_measuring(
    settings: dict[str, Any], scheduler: ThreadScheduler, randomness: SystemRandomness, log: EventLog
) -> Callable[[], None]:
    """Start to measure, with arguments for `coverage.Coverage`. Return a function that stores the data."""
    with (
        _attributes_restored(scheduler),  # each reading of a clock takes virtual time
        _attributes_restored(log, is_closed=True),
        # The tracer takes a lock in each call. The release of a simulated one draws whether another thread runs.
        _attributes_restored(threading, Lock=real.allocate_lock, RLock=real.RLock),
        _attributes_restored(atexit, register=lambda function, *_: function),  # the program's exit could stall in it
        randomness.unchanged(),
        _hashes_forgotten(),
        warnings.catch_warnings(),
        _own_modules(),
    ):
        import coverage  # noqa: PLC0415  # optional, and slow to import

        measured = coverage.Coverage(**settings)
        measured.set_option("run:sigterm", value=False)  # its handler would replace the default action
        measured.start()
    scheduler.thread_tracer = threading.gettrace()
    threading.settrace(None)  # type: ignore[arg-type,unused-ignore]  # None removes it

    def store() -> None:
        measured.stop()
        measured.save()

    return store


@contextmanager
def _attributes_restored(target: object, **meanwhile: object) -> Iterator[None]:
    """Set some attributes for a block, and restore them after it. Without names, restore all."""
    before = {name: vars(target)[name] for name in meanwhile or vars(target)}
    vars(target).update(meanwhile)
    try:
        yield
    finally:
        vars(target).update(before)


@contextmanager
def _hashes_forgotten() -> Iterator[None]:
    forget = object_hashes.number_apart()
    try:
        yield
    finally:
        forget()


@contextmanager
def _own_modules() -> Iterator[None]:
    """Forget the modules that a block imports for `coverage`. An import has effects, so the program must make its own."""
    before = dict(sys.modules)
    try:
        yield
    finally:
        for name in [name for name in sys.modules if name not in before and name.partition(".")[0] != "coverage"]:
            del sys.modules[name]
            parent, _, child = name.rpartition(".")
            if parent in before:  # else `from parent import child` would find it
                vars(before[parent]).pop(child, None)
