"""Opens a debugger in a Python process of a peer: at `breakpoint()`, at the line of `run --debug`, or at an error.

pdb runs in the process, but the process never gets the terminal. It sends its output to the engine in the middle of a turn, and
waits for the line that the engine reads. So virtual time stands still, and no other thread, process or peer runs.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from types import FrameType
from typing import TYPE_CHECKING, Any

from simharness.processes.guest import object_hashes
from simharness.processes.guest.hooks import after_import
from simharness.processes.shared.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.frames import SourceLine

if TYPE_CHECKING:
    from simharness.processes.guest.peer_pdb import PeerPdb


class Debugger:
    """The debugger of one process.

    Args:
        ask: Sends a request to the engine, and returns its answer.
        time_stopped: Returns a block in which the running thread takes no virtual time, unless it waits.
    """

    def __init__(
        self,
        ask: Callable[[DebuggerRequest], DebuggerAnswer],
        time_stopped: Callable[[], AbstractContextManager[object]],
    ) -> None:
        self._ask, self._time_stopped = ask, time_stopped

    def install(self) -> None:
        """Take over `breakpoint()`, `pdb.set_trace()`, and the method that `pytest.set_trace()` calls."""
        default_hook = sys.breakpointhook

        def set_trace(*, header: str | None = None, **_: object) -> None:
            self._at_breakpoint(sys._getframe(1), header)

        def set_trace_method(_pdb: object, frame: FrameType | None = None, **_: object) -> None:
            self._at_breakpoint(frame or sys._getframe(1), None)

        def hook(*args: Any, **options: Any) -> Any:
            # Python's own hook would import pdb, and in an executable each system call of that takes virtual time.
            if os.environ.get("PYTHONBREAKPOINT", "") in {"", "pdb.set_trace"}:
                return self._at_breakpoint(sys._getframe(1), options.get("header"))
            return default_hook(*args, **options)

        def take_over(pdb: Any) -> None:
            pdb.set_trace, pdb.Pdb.set_trace = set_trace, set_trace_method

        sys.breakpointhook = hook
        after_import("pdb", take_over)

    @contextmanager
    def _apart(self) -> Iterator[None]:
        """Enclose work of the debugger. It takes no virtual time, and the program's objects keep the hashes they would get."""
        with self._time_stopped():
            forget_hashes = object_hashes.number_apart()
            try:
                yield
            finally:
                forget_hashes()

    def _opens(self, request: DebuggerRequest) -> bool:
        with self._time_stopped():
            return self._ask(request).is_open

    def _at_breakpoint(self, frame: FrameType, header: str | None) -> None:
        if self._opens(DebuggerRequest("at_breakpoint", str(SourceLine.of(frame)))):
            self._new_pdb().stop_at_next_line(frame, header)

    def at_error(self, error: BaseException, signature: str) -> None:
        """Open in the frames of an error that has just been recorded, if it is the one that the engine waits for."""
        if error.__traceback__ is not None and self._opens(DebuggerRequest("at_error", signature)):
            self._new_pdb().inspect_traceback(error.__traceback__)

    def line_watch(self, is_due: Callable[[], bool]) -> Callable[[FrameType, str, object], Any]:
        """Return a trace function that opens at the first line of the program's own code at which `is_due` holds."""
        is_over = False

        def watch(frame: FrameType, event: str, argument: object) -> Any:
            nonlocal is_over
            if is_over or not _is_own(frame.f_code.co_filename):
                return None
            if event != "line" or not is_due():
                return watch
            is_over = True
            if self._opens(DebuggerRequest("at_line")):  # another process of the peer may have been first
                pdb = self._new_pdb()
                pdb.stop_at_next_line(frame, None)
                pdb.trace_dispatch(frame, event, argument)  # else the next line would be the one after this
            return None

        return watch

    def _new_pdb(self) -> "PeerPdb":
        with self._apart():
            return _pdb_class()(self._ask, self._apart)


@cache
def _is_own(file: str) -> bool:
    return SourceLine(file, 0, "").is_own


@cache
def _pdb_class() -> "type[PeerPdb]":
    """Import pdb, and forget the modules that this loads. An import of the program must take as long as without a debugger."""
    known = dict(sys.modules)
    from simharness.processes.guest.peer_pdb import PeerPdb  # noqa: PLC0415  # each process would pay for it at its start

    for name in [name for name in sys.modules if name not in known]:
        del sys.modules[name]
        parent, _, child = name.rpartition(".")
        if parent in known:  # else `from parent import child` would find it
            vars(known[parent]).pop(child, None)
    return PeerPdb
