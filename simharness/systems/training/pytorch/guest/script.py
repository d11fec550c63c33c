"""Run the user's script in this process, as `python` would."""

import runpy
import sys
from pathlib import Path

from simharness.systems.training.pytorch.records import Command


def run_script(command: Command, project: Path) -> None:
    """Run a script or a module of `project` as `__main__`."""
    if command.is_module:
        sys.path.insert(0, str(project))
        sys.argv = [command.target, *command.arguments]
        runpy.run_module(command.target, run_name="__main__", alter_sys=True)
        return
    script = project / command.target
    sys.path.insert(0, str(script.parent))
    sys.argv = [str(script), *command.arguments]
    runpy.run_path(str(script), run_name="__main__")
