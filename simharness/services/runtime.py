"""Chooses the runtime of a service test: programs if each peer can be one, else executables.

The choice reads the commands and the source of the project. It is the same wherever and however a package is installed.
"""

from collections.abc import Iterator, Mapping, Sequence
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, Final, NamedTuple

from simharness.processes.shared import module_search
from simharness.simulator.process_formats.program_events import EXECUTABLE_KIND, PROGRAM_KIND

_NEED_A_KERNEL: Final = {
    **dict.fromkeys(("aiodns", "confluent_kafka", "gevent", "grpc", "psycopg", "psycopg2"), "has sockets in C"),
    **dict.fromkeys(("pycurl", "uvloop", "zmq"), "has sockets in C"),
    **dict.fromkeys(("celery", "gunicorn", "rq"), "starts processes"),
}
"""Packages that a program cannot use, with the reason."""
_START_PROCESSES: Final = ("multiprocessing", "subprocess")
"""They count only in the project's code. Many libraries import them for a feature that is off, as uvicorn does for its workers."""
_WORKER_OPTIONS: Final = ("--workers", "--reload")
_SETTINGS_OF_EXECUTABLES: Final = ("directory", "files", "setup", "base_steps", "stop_signal")


class Runtime(NamedTuple):
    """The host kind of all peers of a test, and why. Its text is for reports."""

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
    """Yield the reasons that the user has written down first. Imports are only read if each peer could be a program."""
    yield from (f"{name} has `executable=True`" for name in forced)
    for peer, config in configs.items():
        yield from (f"{peer} {reason}" for reason in _reasons_in_settings(config))
    for peer, config in configs.items():
        yield from (f"{peer} {reason}" for reason in _reasons_in_imports(as_program(config), root))


def as_program(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a peer as a program. It must be able to run as one."""
    start = _start_of(config["command"])
    assert start is not None
    settings = {key: value for key, value in config.items() if key != "command"}
    python_path = [*start.directories, *config["python_path"]]
    return settings | {"entry": start.entry, "args": start.args, "python_path": python_path}


class _Start(NamedTuple):
    """A command as a program runs it. A script runs as a module of its directory."""

    entry: str
    args: list[str]
    directories: tuple[str, ...] = ()


def _start_of(command: Sequence[str]) -> _Start | None:
    match command:
        case ["python" | "python3", "-m", module, *args]:
            return _Start(module, args)
        case ["python" | "python3", script, *args]:
            path = Path(script)
            is_module = path.suffix == ".py" and path.is_file() and path.stem.isidentifier()
            return _Start(path.stem, args, (str(path.parent),)) if is_module else None
        case [script, *args] if found := entry_points(group="console_scripts", name=script):
            return _Start(found[script].value, args)
    return None


def _reasons_in_settings(config: Mapping[str, Any]) -> Iterator[str]:
    command = config["command"]
    if _start_of(command) is None:
        words = command[:2] if command[0] in {"python", "python3"} else [Path(command[0]).name]
        yield f"runs `{' '.join(words)}`, which is not a Python module or script"
    yield from (f"starts processes with `{word}`" for word in command if word.startswith(_WORKER_OPTIONS))
    yield from (f"has the setting `{key}`" for key in _SETTINGS_OF_EXECUTABLES if key in config)


def _reasons_in_imports(program: Mapping[str, Any], root: Path) -> Iterator[str]:
    """Follow the imports through the project, and through the packages that the command names. Other libraries are not read."""
    project = _project_folders(program["python_path"], root)
    path = [*project, *module_search.search_path()]
    entry = program["entry"].partition(":")[0]
    # A plain word among the arguments is seldom the name of an installed module, unlike `shop.api:app`.
    named = [
        module
        for word in program["args"]
        if (module := module_search.module_in_argument(word))
        and (":" in word or module_search.file_of(module, project))
    ]
    packages = {module.partition(".")[0] for module in (entry, *named)}
    pending = [(module, "") for module in (entry, f"{entry}.__main__", *named)]
    visited: set[str] = set()
    for module, importer in pending:  # it grows, so the nearest import is found first
        package = module.partition(".")[0]
        is_own = module_search.file_of(module, project) is not None
        if module_search.file_of(package, path) and not module_search.file_of(package, project):
            verb = f"imports {package} in {importer}" if importer else f"runs {package}"
            if package in _NEED_A_KERNEL:
                yield f"{verb}, and {package} {_NEED_A_KERNEL[package]}"
            elif package in _START_PROCESSES and module_search.file_of(importer, project):
                yield f"{verb}, and {package} starts processes"
        if module not in visited and package != "simharness" and (is_own or package in packages):
            visited.add(module)
            pending += [(name, module) for name in module_search.direct_imports(module, path)]


def _project_folders(python_path: Sequence[str], root: Path) -> list[str]:
    """Return the directories with the project's modules. They are read there, also if the project is installed elsewhere."""
    around = (root, *root.parents)
    top = next((folder for folder in around if folder.joinpath("pyproject.toml").exists()), root)

    def is_of_library(folder: Path) -> bool:
        """Tell whether a directory of the search path has installed packages, or is in the checkout of another project."""
        inner = [parent for parent in (folder, *folder.parents) if parent not in around]
        is_checkout = any(parent.joinpath(name).exists() for parent in inner for name in ("pyproject.toml", "setup.py"))
        return bool(inner) and (is_checkout or module_search.has_distributions(folder))

    first, *others = [Path(folder).resolve() for folder in python_path]  # the first has the script, or the test module
    folders = [first, *[folder for folder in (*others, top, top / "src") if not is_of_library(folder)]]
    return [str(folder) for folder in folders]
