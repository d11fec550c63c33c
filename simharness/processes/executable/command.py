"""Resolve an executable's settings against the real machine: its program, environment and files.

`kind.py` uses these functions to validate a peer and to build its `Boot` request. `config` is always
an `ExecutableConfig` as a mapping. Terms:

- A *guest* is a process of the peer. It sees the real file system, with the peer's private disk
  mounted at `HOME` and at the keys of `files`.
- The setting `files` maps a guest path (*target*) to the real path (*source*) that is copied there.
  An empty source creates an empty directory. The *image* describes these initial contents.
- A *template* is the process from which the tracer forks guests.
"""

import hashlib
import json
import os
import posixpath
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.containment.permissions import project_directories
from simharness.processes.executable import python_command
from simharness.processes.host import measured_coverage
from simharness.processes.shared.env_files import variables_of
from simharness.processes.shared.module_search import missing_module, search_path
from simharness.processes.shared.process_protocol import BASE_ENVIRONMENT, installation_variables
from simharness.processes.tracer.shared.command_server import SETTINGS_VARIABLE
from simharness.processes.tracer.shared.installed import (
    SYSTEM_PATH,
    find_installed,
    python_directory,
    this_python,
    with_own_directory,
)
from simharness.processes.tracer.shared.peer_disk import VOLATILE, walk
from simharness.processes.tracer.shared.protocol import HOME, Image, PythonChild, PythonStart, Sidecar, Template
from simharness.simulator.hosts.external import SHARES_IMPORTS
from simharness.support import own_package
from simharness.support.file_digests import digest_of_version, file_digest
from simharness.support.run_context.machine_inputs import RealFile, note_inputs

FORBIDDEN_TARGETS: Final = ("/proc/", "/sys/", "/dev/")
_COMMAND_SERVER: Final = f"{own_package.PACKAGE}processes/tracer/shared/command_server.py"
_MAX_NAME_BYTES: Final = 255
_MAX_PATH_BYTES: Final = 1_024
_ENVIRONMENT: Final = {
    **BASE_ENVIRONMENT,
    "HOME": HOME,
    "TMPDIR": "/tmp",  # noqa: S108  # each peer has a private /tmp
    "USER": "user",
    "PYTHONUNBUFFERED": "1",
    "PYTHONDONTWRITEBYTECODE": "1",
}


class _InstalledProgram(NamedTuple):
    """A program as a machine input. It has no fixed path, because each machine may find another version."""

    name: str
    search_path: str | None

    def digest(self) -> str:
        path = find_installed(self.name, self.search_path)
        return "" if path is None else RealFile(path).digest()


def directory_of(config: Mapping[str, Any]) -> str:
    """Return the real path of the setting `directory`, or an empty string."""
    return os.path.realpath(config["directory"]) if config.get("directory") else ""


def objection_to_directory(path: str) -> str:
    """Return why a path cannot be the setting `directory`, or an empty string."""
    if not os.path.isdir(path):  # noqa: PTH112  # it never raises, even for an invalid path
        return f"there is no directory {path!r}"
    if (real := os.path.realpath(path)) in ("/", *VOLATILE):
        return f"each peer has its own {real}. Move the project to a directory below it"
    return ""


def files_of(config: Mapping[str, Any], project: str) -> dict[str, str]:
    """Return the setting `files`. If `directory` is set, relative targets are also copied below `project`."""
    files: dict[str, str] = config["files"]
    if not config.get("directory"):
        return files
    return files | {posixpath.join(project, target): source for target, source in files.items()}


def commands_of(config: Mapping[str, Any]) -> list[list[str]]:
    """Return the main command, followed by the values of the setting `commands`."""
    return [config["command"], *(config.get("commands") or {}).values()]


def find_program(name: str, config: Mapping[str, Any]) -> str | None:
    """Return a program's absolute path as the guest sees it, or None. A `PATH` in the peer's `env` takes precedence."""
    if "/" in name and _is_on_disk(posixpath.join(HOME, name), config):
        return posixpath.join(HOME, name)
    if "/" in name and not name.startswith("/") and (directory := directory_of(config)):
        path = with_own_directory(posixpath.normpath(f"{directory}/{name}"))
        return path if config.get("setup") or Path(path).is_file() else None  # `setup` may build it
    peer_path = variables_of(config).get("PATH")
    note_inputs([_InstalledProgram(name, peer_path)])
    return find_installed(name, peer_path)


def arguments_of(program: str, words: Sequence[str], config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the guest's argv. A Python script that is not on the peer's disk is looked up in the project."""
    # Servers find their other files from the first argument, and the PATH of the peer may lead elsewhere.
    command = [program, *words[1:]]
    start = python_command.parse(command)
    if start and start.kind == "script" and not _is_on_disk(guest_path(start.target), config):
        script = Path(directory_of(config), start.target).absolute()
        if script.is_file():
            script_index = len(command) - len(start.arguments) - 1
            command[script_index] = str(script)
    return tuple(command)


def _is_on_disk(path: str, config: Mapping[str, Any]) -> bool:
    return any(f"{posixpath.normpath(path)}/".startswith(f"{guest_path(target)}/") for target in config["files"])


def guest_path(target: str) -> str:
    """Return the absolute path for a key of `files`."""
    return posixpath.normpath(posixpath.join(HOME, target))


def real_path(path: str, files: Mapping[str, str]) -> str:
    """Return the real file from which a guest's file was copied, or `path` itself if it is not a copy."""
    # Try deeper targets first, because they are copied over the targets that contain them.
    for target in sorted(files, key=guest_path, reverse=True):
        if files[target] and Path(path).is_relative_to(guest_path(target)):
            return str(Path(files[target], Path(path).relative_to(guest_path(target))).absolute())
    return path


def environment(program: str, config: Mapping[str, Any]) -> dict[str, str]:
    """Return a peer's environment, except for the variables with peer names.

    Of the user's shell variables, only those that Python needs to start are inherited.
    """
    # A `setup` script needs the tools next to the main command, such as `psql`, and not only those next to `sh`.
    folders = [posixpath.dirname(path) for path in (find_program(config["command"][0], config), program) if path]
    path = dict.fromkeys((str(python_directory()), *folders, *SYSTEM_PATH))
    inherited = [entry for entry in search_path() if not entry.startswith((sys.prefix, sys.base_prefix))]
    python_path = dict.fromkeys((*map(os.path.abspath, config["python_path"]), *inherited))
    base = {**installation_variables(), **_ENVIRONMENT, "PATH": ":".join(path), "PYTHONPATH": ":".join(python_path)}
    if directory := directory_of(config):
        base["SIMHARNESS_DIRECTORY"] = directory
    # Saved scenario files sort the variables. Use the same order, so that a replay can reuse the template.
    return base | dict(sorted(variables_of(config).items()))


def template_for(program: str, config: Mapping[str, Any], python: PythonStart | None) -> Template:
    """Describe the template from which a peer starts. `python` is None unless the command runs our Python."""
    # A Python template gets the peer's environment, because C code may read any variable on import.
    variables = environment(program, config) if python else {**installation_variables(), **_ENVIRONMENT}
    env = variables_of(config)
    # Arguments and variables may contain paths, as in `--config=/tmp/a` or `/tmp/a:/tmp/b`.
    words = [word for command in commands_of(config) for word in command]
    possible_paths = [part for text in (*words, *env.values()) for part in text.replace("=", ":").split(":")]
    installed = (
        program,
        os.path.realpath(program),
        sys.prefix,
        sys.base_prefix,
        own_package.PACKAGE,
        *search_path(),
        *possible_paths,
    )
    shared = None
    if python:
        shared = python_command.imports_for(python, tuple(sorted(env.items())), tuple(search_path()))
    imports = None
    if shared:
        imports = () if config.get(SHARES_IMPORTS) is False else (*shared.names, *config["preload"])
    directory = directory_of(config)
    return Template(
        visible=visible_entries((*installed, os.path.realpath(sys.prefix), directory)),
        writable=tuple([os.path.realpath(path) for path in config["writable"]]),
        project=project_directories(config),
        # The threads of a snapshot's copy would lack their rseq registration, which glibc does not allow.
        env=tuple({**variables, "GLIBC_TUNABLES": "glibc.pthread.rseq=0"}.items()),
        imports=imports,
        watched_variables=shared.watched_variables if shared else (),
        unshared=shared.unshared if shared else (),
        measured_packages=measured_coverage.measured_packages(),
        working_directory=directory if directory and not config.get("start_in_home") else HOME,
    )


def children_of(python: PythonStart, config: Mapping[str, Any]) -> Iterator[PythonChild]:
    """Yield the Python programs with which a command's arguments end, as in `torchrun --standalone train.py --fast`.

    A program is left out unless its source shows that modules may be imported ahead of it.
    """
    env = tuple(sorted(variables_of(config).items()))
    for index in range(len(python.arguments)):
        words = python.arguments[index:]
        start = python_command.parse_arguments(words)
        if start is None or (real_start := _with_real_source(start, config)) is None:
            continue
        shared = python_command.imports_for(real_start, env, tuple(search_path()))
        if not shared.unshared:
            yield PythonChild(words, start, shared.watched_variables)


def _with_real_source(start: PythonStart, config: Mapping[str, Any]) -> PythonStart | None:
    """Return a module or a script as the engine finds it, or None if it has no source file."""
    if start.kind == "module":
        return None if missing_module(start.target) else start
    script = os.path.join(directory_of(config), start.target)  # noqa: PTH118  # the target may be an invalid path
    if _is_on_disk(guest_path(start.target), config):
        script = real_path(guest_path(start.target), config["files"])
    is_found = start.kind == "script" and os.path.isfile(script)  # noqa: PTH113  # it never raises
    return replace(start, target=script) if is_found else None


def command_server(port: int, commands: Mapping[str, Sequence[str]], env: Mapping[str, str]) -> Sidecar:
    """Describe the process that runs `commands` on request, with the environment `env`."""
    # The server itself does not get `env`, whose PYTHONPATH could shadow the standard library.
    settings = json.dumps({"port": port, "commands": commands, "env": env})
    return Sidecar(
        command=(this_python(), "-S", "-B", _COMMAND_SERVER),
        env={**installation_variables(), **_ENVIRONMENT, SETTINGS_VARIABLE: settings},
    )


def visible_entries(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the top-level entries of `/tmp` and the other `VOLATILE` directories that contain these paths.

    Each peer has private versions of those directories, which would otherwise hide the real entries.
    """
    entries = []
    for path in paths:
        for directory in VOLATILE:
            is_below = path.startswith(f"{directory}/") and path.rstrip("/") != directory
            if is_below and (Path(path).is_dir() or Path(path).is_file()):
                top_name = path.removeprefix(f"{directory}/").partition("/")[0]
                entries.append(f"{directory}/{top_name}")
    return tuple(sorted(set(entries)))


def mounts_of(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the guest paths that are on the peer's disk. A target is mounted at its outermost missing parent, if any."""
    mounts = [HOME]
    for target in sorted(config["files"]):
        path = Path(guest_path(target))
        missing_parents = (parent for parent in reversed(path.parents) if not parent.exists())
        mounts.append(str(next(missing_parents, path)))
    return tuple(dict.fromkeys(mounts))


def objection_to_copy(target: str, files: Mapping[str, str]) -> str:
    """Return why an entry of `files` cannot be copied to a disk, or an empty string. Its source must exist."""
    path = Path(guest_path(target))
    source = files[target]
    if len(os.fsencode(path)) > _MAX_PATH_BYTES or any(len(os.fsencode(name)) > _MAX_NAME_BYTES for name in path.parts):
        return f"the key is too long. A name may have {_MAX_NAME_BYTES} bytes, and a path {_MAX_PATH_BYTES}"
    if objection := _objection_to_parents(path, files):
        return objection
    if not source:
        return ""
    if str(path) == HOME and not Path(source).is_dir():
        return f"{HOME} must be a directory. Name the file in the key"
    return _objection_to_source(source)


def _objection_to_parents(path: Path, files: Mapping[str, str]) -> str:
    """Check that no entry of `files` puts a file or a link where `path` needs a parent directory."""
    for target, source in files.items():
        for parent in path.parents:
            if not source or not parent.is_relative_to(guest_path(target)):
                continue
            relative = parent.relative_to(guest_path(target))
            real = Path(source, relative)
            # The source itself may be a link, because it is resolved before copying.
            if (relative.parts and os.path.islink(real)) or os.path.isfile(real):  # noqa: PTH113, PTH114  # they never raise
                return f"{parent} must be a directory, but the entry {target!r} makes it a file or a symbolic link"
    return ""


def _objection_to_source(source: str) -> str:
    status = Path(source).stat()
    try:
        entries = [(source, status), *(walk(source) if stat.S_ISDIR(status.st_mode) else ())]
    except OSError as error:
        return f"{source!r} cannot be read: {error.strerror}"
    for name, entry in entries:
        if stat.S_IFMT(entry.st_mode) not in {stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK}:
            return f"{name!r} is a pipe, a socket or a device, which cannot be copied. Remove it"
        if not stat.S_ISLNK(entry.st_mode) and not os.access(name, os.R_OK):
            return f"{name!r} cannot be read"
    return ""


def sources_of(files: Mapping[str, str]) -> Iterator[str]:
    """Yield the real paths that the setting `files` copies."""
    for source in map(os.path.realpath, filter(None, files.values())):
        yield from [path for path, _ in walk(source)] if Path(source).is_dir() else [source]


def image_of(files: Mapping[str, str]) -> Image:
    """Return the disk image for the setting `files`, with a digest of the sources' current contents."""
    copies = [(HOME, "")]
    for target, source in sorted(files.items()):
        copies.append((guest_path(target), os.path.realpath(source) if source else ""))
    digest = hashlib.sha256()
    for target, source in copies:
        for path, content in _digest_source(source):
            digest.update(os.fsencode(f"{target}{path.removeprefix(source)}\0{content}\0"))
    return Image(tuple(copies), digest.hexdigest())


def _digest_source(source: str) -> Iterator[tuple[str, str]]:
    """Yield the path and digest of each file that a source contributes."""
    if not source:
        yield "", ""
    elif not Path(source).is_dir():
        yield source, file_digest(source)
    else:
        for path, status in walk(source):
            if stat.S_ISREG(status.st_mode):
                # Avoid another `stat`: there may be thousands of files, and this runs for each example.
                yield path, digest_of_version(path, status.st_size, status.st_ctime_ns)
            else:
                yield path, file_digest(path)
