"""Choose whether a service test's peers run as programs or as executables.

A *program* is Python code whose standard library is redirected to the simulator, so it cannot start
processes or open sockets from C. An *executable* is any Linux process, simulated at the level of
system calls. All peers of a test use the same runtime: programs, unless we find a reason why some
peer cannot be one.

`scenarios.py` calls `choose_runtime`, which looks for such reasons in the commands and in the
project's imports. The choice must not depend on where or how a package is installed. If it misses a
reason, the program is refused when it attempts the unsupported operation.

Only a run shows whether a test uses `world.check_consistency`, which needs executables. The search
then starts again; see `NeedsExecutablesError`.
"""

from collections.abc import Iterator, Mapping, Sequence
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, Final, NamedTuple

from simharness.processes.shared import module_search
from simharness.processes.shared.program_events import EXECUTABLE_KIND, PROGRAM_KIND
from simharness.search.loop import RestartError

_UNSUPPORTED_PACKAGES: Final = {
    **dict.fromkeys(("aiodns", "confluent_kafka", "gevent", "grpc", "psycopg", "psycopg2"), "has sockets in C"),
    **dict.fromkeys(("pycurl", "uvloop", "zmq"), "has sockets in C"),
    **dict.fromkeys(("celery", "gunicorn", "rq"), "starts processes"),
}
"""Packages that a program cannot use, with the reason."""
_PROCESS_MODULES: Final = ("multiprocessing", "subprocess")
"""These count only when the project itself imports them. Many libraries import them for an optional
feature, as uvicorn does for its workers."""
_WORKER_OPTIONS: Final = ("--workers", "--reload")
_SETTINGS_OF_EXECUTABLES: Final = ("directory", "files", "volumes", "setup", "base_steps", "stop_signal")


class Runtime(NamedTuple):
    """The host kind of all peers in a test, and the reason that reports give for it."""

    kind: str
    reason: str

    def __str__(self) -> str:
        """Return both, as in `executable, because api starts processes with --workers`."""
        return f"{self.kind}, because {self.reason}"


def choose_runtime(configs: Mapping[str, Mapping[str, Any]], forced: Sequence[str], root: Path) -> Runtime:
    """Return the runtime of a test.

    Args:
        configs: The settings of each peer as an executable.
        forced: The services with `executable=True`.
        root: The directory from which the test module is imported.
    """
    if (reason := next(_reasons_for_executables(configs, forced, root), None)) is not None:
        return Runtime(EXECUTABLE_KIND, reason)
    return Runtime(PROGRAM_KIND, "each command is Python, and none is known to start processes or to have sockets in C")


def _reasons_for_executables(
    configs: Mapping[str, Mapping[str, Any]], forced: Sequence[str], root: Path
) -> Iterator[str]:
    """Yield the reasons for using executables, explicit settings first.

    Take only the first reason: the import scan assumes that every command is Python.
    """
    yield from (f"{name} has `executable=True`" for name in forced)
    for peer, config in configs.items():
        yield from (f"{peer} {reason}" for reason in _reasons_in_settings(config))
    for peer, config in configs.items():
        yield from (f"{peer} {reason}" for reason in _reasons_in_imports(as_program(config), root))


def as_program(config: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a peer's settings from an executable's to a program's. Its command must be Python."""
    program = _parse_python_command(config["command"])
    assert program is not None
    settings = {key: value for key, value in config.items() if key != "command"}
    python_path = [*program.directories, *config["python_path"]]
    return settings | {"entry": program.entry, "args": program.args, "python_path": python_path}


class _ProgramEntry(NamedTuple):
    """The module or `module:function` that a command runs, with its arguments."""

    entry: str
    args: list[str]
    directories: tuple[str, ...] = ()
    """Additions to the search path. A script is imported as a module from its directory."""


def _parse_python_command(command: Sequence[str]) -> _ProgramEntry | None:
    """Parse `python -m module`, `python script.py` or a console script. Return None for anything else."""
    match command:
        case ["python" | "python3", "-m", module, *args]:
            return _ProgramEntry(module, args)
        case ["python" | "python3", script, *args]:
            path = Path(script)
            is_module = path.suffix == ".py" and path.is_file() and path.stem.isidentifier()
            return _ProgramEntry(path.stem, args, (str(path.parent),)) if is_module else None
        case [script, *args] if console_scripts := entry_points(group="console_scripts", name=script):
            return _ProgramEntry(console_scripts[script].value, args)
    return None


def _reasons_in_settings(config: Mapping[str, Any]) -> Iterator[str]:
    command = config["command"]
    if "commands" in config:
        yield "has `commands`"
    if _parse_python_command(command) is None:
        words = command[:2] if command[0] in {"python", "python3"} else [Path(command[0]).name]
        yield f"runs `{' '.join(words)}`, which is not a Python module or script"
    yield from (f"starts processes with `{word}`" for word in command if word.startswith(_WORKER_OPTIONS))
    yield from (f"has the setting `{key}`" for key in _SETTINGS_OF_EXECUTABLES if key in config)


def _reasons_in_imports(program: Mapping[str, Any], root: Path) -> Iterator[str]:
    """Search a program's imports breadth first, so that the most direct reason comes first.

    We read the project's modules and the packages that the command names, but no other libraries.
    """
    project = _project_folders(program["python_path"], root)
    search_path = [*project, *module_search.search_path()]
    entry = program["entry"].partition(":")[0]
    argument_modules = _modules_in_arguments(program["args"], project)
    command_packages = {module.partition(".")[0] for module in (entry, *argument_modules)}

    # Each item is a module and its importer, which is empty if the command names the module.
    pending = [(module, "") for module in (entry, f"{entry}.__main__", *argument_modules)]
    visited: set[str] = set()
    for module, importer in pending:  # the list grows during the loop
        package = module.partition(".")[0]
        is_in_project = module_search.file_of(module, project) is not None
        is_library = module_search.file_of(package, search_path) and not module_search.file_of(package, project)
        if is_library:
            usage = f"imports {package} in {importer}" if importer else f"runs {package}"
            if package in _UNSUPPORTED_PACKAGES:
                yield f"{usage}, and {package} {_UNSUPPORTED_PACKAGES[package]}"
            elif package in _PROCESS_MODULES and module_search.file_of(importer, project):
                yield f"{usage}, and {package} starts processes"
        if module not in visited and package != "simharness" and (is_in_project or package in command_packages):
            visited.add(module)
            pending += [(name, module) for name in module_search.direct_imports(module, search_path)]


def _modules_in_arguments(arguments: Sequence[str], project: list[str]) -> list[str]:
    modules = []
    for argument in arguments:
        module = module_search.module_in_argument(argument)
        # `shop.api:app` surely names a module, but a bare word may match a library by coincidence.
        if module and (":" in argument or module_search.file_of(module, project)):
            modules.append(module)
    return modules


def _project_folders(python_path: Sequence[str], root: Path) -> list[str]:
    """Return the project's source directories, even if the project is also installed elsewhere."""
    enclosing = (root, *root.parents)
    project_root = next((folder for folder in enclosing if folder.joinpath("pyproject.toml").exists()), root)
    # The first entry holds the script or the test module, so it always belongs to the project.
    entry_folder, *other_folders = [Path(folder).resolve() for folder in python_path]
    folders = [str(entry_folder)]
    for folder in (*other_folders, project_root, project_root / "src"):
        is_library = folder not in enclosing and _holds_libraries(folder, enclosing)
        if not is_library:
            folders.append(str(folder))
    return folders


def _holds_libraries(folder: Path, enclosing: Sequence[Path]) -> bool:
    """Return whether a directory holds installed packages, or lies in another project's checkout.

    The `enclosing` directories contain the test, so their project files are the user's own.
    """
    parents = [parent for parent in (folder, *folder.parents) if parent not in enclosing]
    is_checkout = any(parent.joinpath(name).exists() for parent in parents for name in ("pyproject.toml", "setup.py"))
    return is_checkout or module_search.has_distributions(folder)


class NeedsExecutablesError(RestartError):
    """A test with programs turns out to need executables, for an example or for a known failure."""

    def __init__(self, where: str, reason: str) -> None:
        super().__init__(where, "needs executables. Give one service `executable=True`", reason)
