"""`simharness new`: write a small project with a planted bug."""

import argparse
import keyword
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Final

from simharness.cli.exit_codes import PASSED
from simharness.simulator.bundle.files import write_directory
from simharness.support import canonical_json
from simharness.support.errors import InputError, UsageError

_TEMPLATES: Final = Path(__file__).with_name("new_project")
_FILES: Final = {
    "pyproject.toml": "pyproject.toml",
    "store.py": "{name}/store.py",
    "test_store.py": "tests/test_store.py",
    "power_cut.toml": "scenarios/power_cut.toml",
}
"""Template name to file path in the project."""
_SERVICE_FILES: Final = {
    "pyproject.toml": "pyproject.toml",
    "wallet.py": "{name}/wallet.py",
    "test_wallet.py": "tests/test_wallet.py",
    "scenarios.md": "scenarios/README.md",  # pytest needs the directory, and git keeps no empty one
}
_OWN_FOLDERS: Final = ("tests", "scenarios")


def project_files(name: str, *, is_service: bool = False) -> dict[str, str]:
    """Return the files of a new project: path to content."""
    return {
        path.format(name=name): _TEMPLATES.joinpath(f"{template}.txt").read_text("utf-8").replace("PROJECT", name)
        for template, path in (_SERVICE_FILES if is_service else _FILES).items()
    }


def _is_taken(name: str) -> bool:
    """Tell whether Python, or an installed package, has a module of this name."""
    if name in sys.stdlib_module_names:
        return True
    elsewhere = [path for path in sys.path if path not in ("", str(Path.cwd()))]
    spec = PathFinder.find_spec(name, elsewhere)
    return spec is not None and spec.origin is not None


def _check_free(folder: Path) -> None:
    if os.path.lexists(folder):
        raise InputError(file=str(folder), field="NAME", rule="already exists; choose another name")


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("name", metavar="NAME", help="name of the new directory and Python package")
    parser.add_argument("--service", action="store_true", help="create an HTTP service instead of a protocol")


def run(args: argparse.Namespace) -> int:
    """Write the complete project, or nothing."""
    folder = Path(args.name)
    name = folder.name
    if not name.isidentifier() or not name.isascii() or name.startswith("__") or keyword.iskeyword(name):
        rule = "must be a Python package name: ASCII letters, digits and underscores, with no leading digit"
        raise UsageError("NAME", rule)
    if name in _OWN_FOLDERS or _is_taken(name):
        rule = f"the project would shadow the existing module {name!r}; choose another name"
        raise UsageError("NAME", rule)
    files = project_files(name, is_service=args.service)
    with write_directory(folder, _check_free) as new:
        for file, content in files.items():
            (new / file).parent.mkdir(parents=True, exist_ok=True)
            (new / file).write_text(content, "utf-8")
    if args.json:
        print(canonical_json.pretty({"project": str(folder), "files": list(files)}).decode())
        return PASSED
    for file in files:
        print(f"wrote {folder / file}")
    print("In another Python environment, install simharness from your clone first: pip install PATH/TO/simharness")
    print(f"Next: cd {folder} && pytest")
    return PASSED
