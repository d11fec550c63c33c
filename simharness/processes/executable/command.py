"""Resolves the settings of an executable on this machine: its program, its environment, and the image of its disk."""

import hashlib
import os
import posixpath
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from simharness.processes.containment.permissions import project_directories
from simharness.processes.executable import python_command
from simharness.processes.shared.module_search import search_path
from simharness.processes.shared.process_protocol import BASE_ENVIRONMENT, installation_variables
from simharness.processes.tracer.shared.installed import (
    SYSTEM_PATH,
    find_installed,
    python_directory,
    with_own_directory,
)
from simharness.processes.tracer.shared.peer_disk import VOLATILE, walk
from simharness.processes.tracer.shared.protocol import HOME, Image, PythonStart, Template
from simharness.simulator.scenario_files.env_files import variables_of
from simharness.support import own_package
from simharness.support.run_context import measured_coverage

_MAX_NAME_BYTES, _MAX_PATH_BYTES = 255, 1_024
_ENVIRONMENT: Final = {
    **BASE_ENVIRONMENT,
    "HOME": HOME,
    "TMPDIR": "/tmp",  # noqa: S108  # a private one
    "USER": "user",
    "PYTHONUNBUFFERED": "1",
    "PYTHONDONTWRITEBYTECODE": "1",
}


def directory_of(config: Mapping[str, Any]) -> str:
    """Return the real path of the setting `directory`, or an empty string."""
    return os.path.realpath(config["directory"]) if config.get("directory") else ""


def objection_to_directory(path: str) -> str:
    """Return why a path cannot be the setting `directory`, or an empty string."""
    if not os.path.isdir(path):  # noqa: PTH112  # it raises no error for any text
        return f"there is no directory {path!r}"
    if (real := os.path.realpath(path)) in ("/", *VOLATILE):
        return f"each peer has its own {real}. Move the project to a directory below it"
    return ""


def files_of(config: Mapping[str, Any], project: str) -> dict[str, str]:
    """Return the setting `files`. With `directory`, each relative key is also below `project`, where commands look for it."""
    files: dict[str, str] = config["files"]
    if not config.get("directory"):
        return files
    return files | {posixpath.join(project, target): source for target, source in files.items()}


def find_program(name: str, config: Mapping[str, Any]) -> str | None:
    """Return the absolute path of a program as a guest names it, or None if there is none. The `PATH` of `env` wins."""
    if "/" in name and _is_on_disk(posixpath.join(HOME, name), config):
        return posixpath.join(HOME, name)
    if "/" in name and not name.startswith("/") and (directory := directory_of(config)):
        path = with_own_directory(posixpath.normpath(f"{directory}/{name}"))
        return path if config.get("setup") or Path(path).is_file() else None  # `setup` may build it
    return find_installed(name, variables_of(config).get("PATH"))


def arguments_of(program: str, words: Sequence[str], config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the command as the guest gets it. A Python script that is not on the peer's disk is one of the project."""
    # Servers find their other files from the first argument, and the PATH of the peer may lead elsewhere.
    command = [program, *words[1:]]
    start = python_command.parse(command)
    if start and start.kind == "script" and not _is_on_disk(guest_path(start.target), config):
        script = Path(directory_of(config), start.target).absolute()
        command[-1 - len(start.arguments)] = str(script) if script.is_file() else start.target
    return tuple(command)


def _is_on_disk(path: str, config: Mapping[str, Any]) -> bool:
    return any(f"{posixpath.normpath(path)}/".startswith(f"{guest_path(target)}/") for target in config["files"])


def guest_path(target: str) -> str:
    """Return the absolute path for a key of `files`."""
    return posixpath.normpath(posixpath.join(HOME, target))


def real_path(path: str, files: Mapping[str, str]) -> str:
    """Return the real file of which a guest's file is a copy. Any other path stays as it is."""
    # A deeper entry is copied over the one that contains it.
    for target in sorted(files, key=guest_path, reverse=True):
        if files[target] and Path(path).is_relative_to(guest_path(target)):
            return str(Path(files[target], Path(path).relative_to(guest_path(target))).absolute())
    return path


def environment(program: str, config: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of a peer, apart from those with its name. None comes from the shell."""
    # A script of `setup` needs the tools that lie beside the server, such as `psql`, and not those beside `sh`.
    folders = [posixpath.dirname(path) for path in (find_program(config["command"][0], config), program) if path]
    path = dict.fromkeys((str(python_directory()), *folders, *SYSTEM_PATH))
    inherited = [entry for entry in search_path() if not entry.startswith((sys.prefix, sys.base_prefix))]
    own = dict.fromkeys((*map(os.path.abspath, config["python_path"]), *inherited))
    base = {**installation_variables(), **_ENVIRONMENT, "PATH": ":".join(path), "PYTHONPATH": ":".join(own)}
    if directory := directory_of(config):
        base["SIMHARNESS_DIRECTORY"] = directory
    # Sorted as in a written file, or its run would need another template.
    return base | dict(sorted(variables_of(config).items()))


def template_for(program: str, config: Mapping[str, Any], python: PythonStart | None) -> Template:
    """Return the template from which a peer starts. That of a Python command has its variables, because C code may read any."""
    variables = environment(program, config) if python else {**installation_variables(), **_ENVIRONMENT}
    env = variables_of(config)
    named = [part for text in (*config["command"], *env.values()) for part in text.replace("=", ":").split(":")]
    installed = (
        program,
        os.path.realpath(program),
        sys.prefix,
        sys.base_prefix,
        own_package.PACKAGE,
        *search_path(),
        *named,
    )
    shared = python and python_command.imports_for(python, tuple(sorted(env.items())), tuple(search_path()))
    directory = directory_of(config)
    return Template(
        visible=_visible((*installed, os.path.realpath(sys.prefix), directory)),
        writable=tuple([os.path.realpath(path) for path in config["writable"]]),
        project=project_directories(config),
        # A copy of a process with rseq would have threads without it, which the C library does not allow.
        env=tuple({**variables, "GLIBC_TUNABLES": "glibc.pthread.rseq=0"}.items()),
        imports=(*shared.names, *config["preload"]) if shared else None,
        settings_variables=shared.settings_variables if shared else (),
        unshared=shared.unshared if shared else (),
        measured_packages=measured_coverage.measured_packages(),
        working_directory=directory if directory and not config.get("start_in_home") else HOME,
    )


def _visible(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the entries of the real `/tmp` and its like that lead to these paths."""
    entries = [
        f"{directory}/{path.removeprefix(directory).split('/')[1]}"
        for path in paths
        for directory in VOLATILE
        if path.startswith(f"{directory}/")
        and path.strip("/") != directory[1:]
        and (Path(path).is_dir() or Path(path).is_file())
    ]
    return tuple(sorted(set(entries)))


def mounts_of(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the paths that are on a peer's disk. A path whose parent does not exist takes that parent along."""
    mounts = [HOME]
    for target in sorted(config["files"]):
        path = Path(guest_path(target))
        mounts.append(str(next((parent for parent in path.parents[::-1] if not parent.exists()), path)))
    return tuple(dict.fromkeys(mounts))


def objection_to_copy(target: str, files: Mapping[str, str]) -> str:
    """Return why an entry of `files`, whose source exists, cannot be copied to a disk; or an empty text."""
    path, source = Path(guest_path(target)), files[target]
    if len(os.fsencode(path)) > _MAX_PATH_BYTES or any(len(os.fsencode(name)) > _MAX_NAME_BYTES for name in path.parts):
        return f"the key is too long. A name may have {_MAX_NAME_BYTES} bytes, and a path {_MAX_PATH_BYTES}"
    for other, outer in files.items():
        for parent in [parent for parent in path.parents if outer and parent.is_relative_to(guest_path(other))]:
            below = parent.relative_to(guest_path(other))
            real = Path(outer, below)
            if (below.parts and os.path.islink(real)) or os.path.isfile(real):  # noqa: PTH113, PTH114  # they raise no error
                return f"{parent} must be a directory, but the entry {other!r} makes it a file or a symbolic link"
    if source and str(path) == HOME and not Path(source).is_dir():
        return f"{HOME} must be a directory. Name the file in the key"
    return source and _objection_to_source(source)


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
    """Return the image with these `files`, as they are now."""
    copies = (
        (HOME, ""),
        *[(guest_path(target), source and os.path.realpath(source)) for target, source in sorted(files.items())],
    )
    digest = hashlib.sha256()
    for target, source in copies:
        if source and Path(source).is_dir():  # it may have thousands of files, and this runs for each example
            digests = [
                (
                    path,
                    digest_of_version(path, status.st_size, status.st_ctime_ns)
                    if stat.S_ISREG(status.st_mode)
                    else file_digest(path),
                )
                for path, status in walk(source)
            ]
        else:
            digests = [(source, source and file_digest(source))]
        for path, content in digests:
            digest.update(os.fsencode(f"{target}{path.removeprefix(source)}\0{content}\0"))
    return Image(copies, digest.hexdigest())


def file_digest(path: str) -> str:
    """Return the SHA-256 of a file. It is empty for a directory or a broken link."""
    if not Path(path).is_file():
        return ""
    status = Path(path).stat()
    return digest_of_version(path, status.st_size, status.st_ctime_ns)


@lru_cache(maxsize=16_384)
def digest_of_version(path: str, *_version: int) -> str:
    """Return the SHA-256 of a regular file, which is read once for each size and time of change."""
    with Path(path).open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
