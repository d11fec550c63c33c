"""Resolve and validate the setting `volumes`. `tracer/volumes.py` describes how a volume behaves.

`config` is always an `ExecutableConfig` as a mapping.
"""

import os
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from itertools import permutations
from pathlib import PurePosixPath
from typing import Any

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.executable import command
from simharness.processes.tracer.shared.peer_disk import VOLATILE
from simharness.processes.tracer.shared.protocol import HOME, Image
from simharness.support.errors import ArgumentError


def _guest_path(entry: str, config: Mapping[str, Any]) -> str:
    path = posixpath.join(command.directory_of(config) or HOME, entry)
    return posixpath.normpath("/" + path.lstrip("/"))


def _contains(directory: str, path: str) -> bool:
    return PurePosixPath(path).is_relative_to(directory)


def volumes_of(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the absolute guest paths of a peer's volumes."""
    return tuple(sorted({_guest_path(entry, config) for entry in config.get("volumes") or ()}))


def with_mount_points(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add an empty directory for each volume to `files`, so that its parents exist and list it."""
    directory = command.directory_of(config)
    files = dict(config["files"])
    for path in volumes_of(config):
        is_in_project = directory and _contains(directory, path)
        files[PROJECT_CHANGES + path.removeprefix(directory) if is_in_project else path] = ""
    return {**config, "files": files}


def image_of_volumes(configs: Sequence[Mapping[str, Any]]) -> Image:
    """Return the image of the disk that stores the volumes of these peers.

    Raises:
        InputError: If one volume is inside another.
    """
    paths = sorted({path for config in configs for path in volumes_of(config)})
    for outer, inner in permutations(paths, 2):
        if _contains(outer, inner):
            raise ArgumentError("volumes", f"{inner} is inside the volume {outer}. List only {outer}, or move one")
    return Image(tuple([(path, "") for path in paths]), digest="")


def check_volumes(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (field, rule) for each entry of `volumes` that is wrong."""
    for index, entry in enumerate(config.get("volumes") or ()):
        if rule := _objection_to_volume(entry, config):
            yield f"volumes[{index}]", rule


def _objection_to_volume(entry: str, config: Mapping[str, Any]) -> str:
    if ":" in entry:
        return 'must be only a path of the peer, such as "/data". To copy real files to a peer, use `files`'
    path = _guest_path(entry, config)
    if "\0" in entry or ".." in entry.split("/") or f"{path}/".startswith(command.FORBIDDEN_TARGETS):
        return "must be a path without `..`, outside of /proc, /sys and /dev"
    for private in (HOME, *VOLATILE, command.directory_of(config) or HOME):
        if _contains(path, private):
            return f"each peer has its own {private}. Use a directory below it"
    for target in config["files"]:
        if _contains(path, command.guest_path(target)) or _contains(path, _guest_path(target, config)):
            return f"a volume starts empty, so it cannot contain {target!r} of `files`"
    for real in map(os.path.realpath, config["writable"]):
        if _contains(path, real) or _contains(real, path):
            return f"overlaps {real} of `writable`. Remove one of them"
    return command.objection_to_copy(path, {**config["files"], path: ""})
