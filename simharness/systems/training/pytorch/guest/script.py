"""Run the user's script in this process, as `python` would."""

from pathlib import Path

from simharness.processes.guest.main_module import exit_status, run_main
from simharness.systems.training.pytorch.records import Command


def run_script(command: Command, project: Path) -> None:
    """Run a script or a module of `project` as `__main__`.

    Raises:
        SystemExit: If the script exits with a failure.
    """
    script = project / command.target
    try:
        if command.is_module:
            run_main("module", command.target, command.arguments, [str(project)])
        else:  # a link in the workspace leads to the real project, so it stays unresolved
            run_main("script", str(script), command.arguments, [str(script.parent)])
    except SystemExit as exit_request:
        if exit_status(exit_request.code):
            raise
