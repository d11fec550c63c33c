"""Run a module, script or code string as `__main__`, and turn a `SystemExit` into a status, as the interpreter does."""

import builtins
import runpy
import sys
from collections.abc import Sequence
from importlib.machinery import BuiltinImporter, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Final

from simharness.processes.shared.frames import COMMAND_CODE

_STATUS_MASK: Final = 0xFF
"""The kernel keeps one byte of an exit status, so `sys.exit(-1)` gives 255."""


def run_main(kind: str, target: str, arguments: Sequence[str], search_path: Sequence[str] | None = None) -> None:
    """Run a "module", "script" or "code". `search_path` replaces the entry that Python would put first on `sys.path`.

    The globals live on in `sys.modules`. The public functions of `runpy` free them at once. That can deadlock: the
    destructor of a DDP model holds the GIL and joins a thread of gloo, which may need the GIL to free its last operation.
    """
    main = sys.modules["__main__"] = ModuleType("__main__")
    vars(main).update(__builtins__=builtins, __loader__=BuiltinImporter)
    sys.argv[:] = [{"module": "-m", "code": "-c"}.get(kind, target), *arguments]
    if kind == "module":
        sys.path[:0] = [str(Path.cwd())] if search_path is None else search_path
        runpy._run_module_as_main(target)  # type: ignore[attr-defined]  # the interpreter calls it for `-m`
    elif kind == "code":
        sys.path[:0] = [""] if search_path is None else search_path
        exec(compile(target, COMMAND_CODE, "exec", dont_inherit=True), vars(main))  # noqa: S102  # the user's command
    else:
        path = Path(target).absolute()
        sys.path[:0] = [str(path.resolve().parent)] if search_path is None else search_path
        vars(main).update(__file__=str(path), __cached__=None, __loader__=SourceFileLoader("__main__", str(path)))
        exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(main))  # noqa: S102  # as above


def exit_status(code: object) -> int:
    """Return the status after `sys.exit(code)`. Any message is a failure, even an empty one."""
    if isinstance(code, int):
        return code & _STATUS_MASK
    return 0 if code is None else 1


def exit_message(code: object) -> str:
    """Return what `sys.exit(code)` writes to standard error."""
    return "" if code is None or isinstance(code, int) else f"{code}\n"
