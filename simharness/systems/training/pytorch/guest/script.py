"""Run the user's script in this process, as `python` would."""

import builtins
import runpy
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType

from simharness.systems.training.pytorch.records import Command


def run_script(command: Command, project: Path) -> None:
    """Run a script or a module of `project` as `__main__`, whose globals then live until the process exits.

    The public functions of `runpy` free the globals at once. That can deadlock: the destructor of a DDP model
    holds the GIL and joins a thread of gloo, which may need the GIL to free its last operation.

    Raises:
        SystemExit: If the script exits with a failure. As under `python`, any message is one, even an empty one.
    """
    try:
        _run_as_main(command, project)
    except SystemExit as exit_request:
        status = exit_request.code
        if not (status is None or (isinstance(status, int) and status == 0)):
            raise


def _run_as_main(command: Command, project: Path) -> None:
    main = sys.modules["__main__"] = ModuleType("__main__")
    vars(main).update(__builtins__=builtins)
    if command.is_module:
        sys.path.insert(0, str(project))
        sys.argv = ["-m", *command.arguments]
        runpy._run_module_as_main(command.target)  # type: ignore[attr-defined]  # the interpreter calls it for `-m`
        return
    script = project / command.target
    sys.path.insert(0, str(script.parent))
    sys.argv = [str(script), *command.arguments]
    vars(main).update(__file__=str(script), __cached__=None, __loader__=SourceFileLoader("__main__", str(script)))
    exec(compile(script.read_bytes(), script, "exec", dont_inherit=True), vars(main))  # noqa: S102  # the user's script
