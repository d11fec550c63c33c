"""Open pdb inside a peer: at `breakpoint()`, at the time given to `run --debug`, or at an error.

pdb runs in the peer's process, but the engine keeps the terminal. The peer sends pdb's output to
the engine and blocks until the engine answers with the user's input. Meanwhile virtual time stands
still, and no other thread, process or peer runs.

Debugging must not change the run, or the bug could disappear. The debugger therefore takes no
virtual time, uses up no object hashes (see `object_hashes.py`) and leaves no modules imported.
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
        time_stopped: Returns a context in which the current thread takes no virtual time, unless it waits.
    """

    def __init__(
        self,
        ask: Callable[[DebuggerRequest], DebuggerAnswer],
        time_stopped: Callable[[], AbstractContextManager[object]],
    ) -> None:
        self._ask = ask
        self._time_stopped = time_stopped

    def install(self) -> None:
        """Take over `breakpoint()`, `pdb.set_trace()`, and the method that `pytest.set_trace()` calls."""
        default_hook = sys.breakpointhook

        def set_trace(*, header: str | None = None, **_: object) -> None:
            self._at_breakpoint(sys._getframe(1), header)

        def set_trace_method(_pdb: object, frame: FrameType | None = None, **_: object) -> None:
            self._at_breakpoint(frame or sys._getframe(1), None)

        def hook(*args: Any, **options: Any) -> Any:
            # The default hook imports pdb, and in an executable those system calls take virtual time.
            if os.environ.get("PYTHONBREAKPOINT", "") in {"", "pdb.set_trace"}:
                return self._at_breakpoint(sys._getframe(1), options.get("header"))
            return default_hook(*args, **options)

        def patch_pdb(pdb: Any) -> None:
            pdb.set_trace = set_trace
            pdb.Pdb.set_trace = set_trace_method

        sys.breakpointhook = hook
        after_import("pdb", patch_pdb)

    @contextmanager
    def _isolated(self) -> Iterator[None]:
        """Run debugger code without taking virtual time or changing the hashes of the program's objects."""
        with self._time_stopped():
            forget_hashes = object_hashes.isolate_numbering()
            try:
                yield
            finally:
                forget_hashes()

    def _engine_allows(self, request: DebuggerRequest) -> bool:
        with self._time_stopped():
            return self._ask(request).is_open

    def _at_breakpoint(self, frame: FrameType, header: str | None) -> None:
        if self._engine_allows(DebuggerRequest("at_breakpoint", str(SourceLine.of(frame)))):
            self._new_pdb().stop_at_next_line(frame, header)

    def at_error(self, error: BaseException, signature: str) -> None:
        """Open a post-mortem session if this newly recorded error is the error that the engine wants to debug."""
        if error.__traceback__ is not None and self._engine_allows(DebuggerRequest("at_error", signature)):
            self._new_pdb().inspect_traceback(error.__traceback__)

    def line_watch(self, is_due: Callable[[], bool]) -> Callable[[FrameType, str, object], Any]:
        """Return a trace function that opens pdb once, at the program's first line after `is_due` becomes true."""
        has_triggered = False

        def watch(frame: FrameType, event: str, argument: object) -> Any:
            nonlocal has_triggered
            if has_triggered or not _is_program_file(frame.f_code.co_filename):
                return None
            if event != "line" or not is_due():
                return watch
            has_triggered = True
            if self._engine_allows(DebuggerRequest("at_line")):  # another process of the peer may have been first
                pdb = self._new_pdb()
                pdb.stop_at_next_line(frame, None)
                pdb.trace_dispatch(frame, event, argument)  # stop at this line, not at the following line
            return None

        return watch

    def _new_pdb(self) -> "PeerPdb":
        with self._isolated():
            return _pdb_class()(self._ask, self._isolated)


@cache
def _is_program_file(file: str) -> bool:
    return SourceLine(file, 0, "").is_own


@cache
def _pdb_class() -> "type[PeerPdb]":
    """Import pdb, then unload the new modules, so that the program's own imports take as long as usual."""
    modules_before = dict(sys.modules)
    from simharness.processes.guest.peer_pdb import PeerPdb  # noqa: PLC0415  # each process would pay for it at its start

    for name in [name for name in sys.modules if name not in modules_before]:
        del sys.modules[name]
        parent, _, child = name.rpartition(".")
        if parent in modules_before:  # else `from parent import child` would find it
            vars(modules_before[parent]).pop(child, None)
    return PeerPdb
