"""Tells the project's code from that of libraries, however the project is installed.

The path of a file is not enough: `pip install .` copies the project to `site-packages`, and `pip install -e .` does not. So we
also read the installer's records. An installed package belongs to the project if one of these facts holds:

- it was installed from a directory of this machine, where an editable install would have left it;
- a `pyproject.toml` around the working directory or the module search path names its distribution;
- its source is in such a project directory, or in `src` below it.

The engine decides this, and passes the names to each peer. A peer has another working directory, and its reads take virtual time.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

_SITE_FOLDERS: Final = ("site-packages", "dist-packages")
_BUILD_FILES: Final = ("pyproject.toml", "setup.py", "setup.cfg")
VERDICT_HOOKS: Final = (
    "pytest_runtest_call",
    "pytest_runtest_makereport",
    "pytest_pyfunc_call",
    "pytest_runtest_teardown",
)
"""The hooks with which a project or a plugin can change the verdict of a test under pytest."""


def installed_module(file: str) -> str | None:
    """Return the dotted path of a file below `site-packages`, such as `orders.__init__`; None for other files."""
    for site in _SITE_FOLDERS:
        if f"/{site}/" in file:
            return file.rpartition(f"/{site}/")[2].removesuffix(".py").replace("/", ".")
    return None


def is_in_packages(module: str, packages: Sequence[str]) -> bool:
    """Tell whether a module is one of these packages, or is inside one."""
    return any(f"{module}.".startswith(f"{package}.") for package in packages)


def is_library_file(file: str) -> bool:
    """Tell whether a file is installed and does not belong to the project. Code in a peer asks `SourceLine.origin` instead."""
    module = installed_module(file)
    return module is not None and not is_in_packages(module, project_packages())


def project_packages() -> tuple[str, ...]:
    """Return the installed packages and modules of the project, such as `orders`, or `acme.orders` in a namespace package."""
    return _project_packages((str(Path.cwd()), *sys.path))


@cache
def _project_packages(search_path: tuple[str, ...]) -> tuple[str, ...]:
    folders = [Path(entry).resolve() for entry in search_path]
    roots = _project_roots([folder for folder in folders if folder.name not in _SITE_FOLDERS])
    project_names = [_distribution_name(root) for root in roots]
    sites = [folder for folder in folders if folder.name in _SITE_FOLDERS]
    packages: set[str] = set()
    for site in sites:
        for dist_info in sorted(site.glob("*.dist-info")):
            name, _, _ = dist_info.name.partition("-")
            if _normalised(name) in project_names or _is_from_directory(dist_info):
                packages.update(_packages_of(dist_info))
        for root in roots:
            packages.update(_installed_copies(root, site))
    packages.discard("simharness")
    return tuple(sorted(packages))


def _project_roots(sources: Sequence[Path]) -> list[Path]:
    """Return the folders at or above `sources` that have a build file, such as `pyproject.toml`."""
    candidates = dict.fromkeys(parent for source in sources for parent in (source, *source.parents))
    roots = []
    for folder in candidates:
        with suppress(OSError):
            if any(folder.joinpath(name).exists() for name in _BUILD_FILES):
                roots.append(folder)
    return roots


def _installed_copies(root: Path, site: Path) -> list[str]:
    """Return the packages in a project directory that are also installed in `site`."""
    init_files = [*sorted(root.glob("*/__init__.py")), *sorted(root.glob("src/*/__init__.py"))]
    packages = [file.parent.name for file in init_files]
    return [package for package in packages if site.joinpath(package, "__init__.py").exists()]


def _normalised(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()


def _distribution_name(root: Path) -> str | None:
    with suppress(OSError, ValueError, KeyError, TypeError, msgspec.DecodeError):  # it may only configure tools
        tables = msgspec.toml.decode(root.joinpath("pyproject.toml").read_bytes())
        return _normalised((tables.get("project") or tables["tool"]["poetry"])["name"])
    return None


def _is_from_directory(dist_info: Path) -> bool:
    """Tell whether a distribution was installed from a local directory (PEP 610).

    The directory must exist, because conda packages name a directory on the machine that built them.
    """
    from urllib.parse import unquote  # noqa: PLC0415  # slow to import, and needed only here

    with suppress(OSError, KeyError, msgspec.DecodeError):
        origin = msgspec.json.decode(dist_info.joinpath("direct_url.json").read_bytes())
        return "dir_info" in origin and Path(unquote(origin["url"].removeprefix("file://"))).is_dir()
    return False


def _packages_of(dist_info: Path) -> Iterator[str]:
    """Yield the outermost regular package of each module of a distribution. Libraries may share its namespace packages."""
    with suppress(OSError):
        files = dict.fromkeys(
            line.partition(",")[0] for line in dist_info.joinpath("RECORD").read_text("utf-8").split("\n")
        )
        for file in [Path(name) for name in files if name.endswith(".py") and not name.startswith("..")]:
            packages = (folder for folder in reversed(file.parents) if f"{folder}/__init__.py" in files)
            yield ".".join(next(packages, file.with_suffix("")).parts)
