"""Run the user's script in this process, as `python` would."""

import runpy
import sys
from pathlib import Path

from simharness.systems.training.pytorch.records import Command


def run_script(command: Command, project: Path) -> dict[str, object]:
    """Run a script or a module of `project` as `__main__`, and return its global variables."""
    if command.is_module:
        sys.path.insert(0, str(project))
        sys.argv = [command.target, *command.arguments]
        return runpy.run_module(command.target, run_name="__main__", alter_sys=True)
    script = project / command.target
    sys.path.insert(0, str(script.parent))
    sys.argv = [str(script), *command.arguments]
    return runpy.run_path(str(script), run_name="__main__")
