"""Keeps `.simharness` out of git. It holds large caches, and whatever the programs have printed and sent."""

from contextlib import suppress
from pathlib import Path


def ignore_in_git(path: Path) -> None:
    """If a path is below a directory `.simharness`, give that directory a `.gitignore`. An existing one is kept."""
    for parent in path.parents:
        if parent.name == ".simharness":
            with suppress(OSError), parent.joinpath(".gitignore").open("x", encoding="ascii") as file:
                file.write("# Created by simharness. To commit a file, copy it out of this directory.\n*\n")
