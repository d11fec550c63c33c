"""`simharness new`: create an example project whose tests find a planted bug.

The files come from `new_project/`, where each template has an extra `.txt` suffix and the word
`PROJECT` stands for the project's name.
"""

import argparse
import keyword
import os
import sys
from collections.abc import Mapping
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Final

from simharness.cli.exit_codes import PASSED
from simharness.simulator.bundle.files import write_directory
from simharness.support import canonical_json
from simharness.support.errors import InputError, UsageError

_TEMPLATES: Final = Path(__file__).with_name("new_project")
COMMON_FILES: Final = {"pyproject.toml": _TEMPLATES / "pyproject.toml.txt"}
"""The template of each file that any project has, by the file's path in the project."""
_PROTOCOL_FILES: Final = COMMON_FILES | {
    "{name}/store.py": _TEMPLATES / "store.py.txt",
    "tests/test_store.py": _TEMPLATES / "test_store.py.txt",
    "scenarios/power_cut.toml": _TEMPLATES / "power_cut.toml.txt",
}
_PROJECT_FOLDERS: Final = ("tests", "scenarios")


def project_files(name: str, templates: Mapping[str, Path] = _PROTOCOL_FILES) -> dict[str, str]:
    """Return the files of a new project: path to content."""
    return {
        path.format(name=name): template.read_text("utf-8").replace("PROJECT", name)
        for path, template in templates.items()
    }


def _is_existing_module(name: str) -> bool:
    """Tell whether Python, or an installed package, has a module of this name."""
    if name in sys.stdlib_module_names:
        return True
    search_path = [path for path in sys.path if path not in ("", str(Path.cwd()))]
    spec = PathFinder.find_spec(name, search_path)
    return spec is not None and spec.origin is not None  # a plain directory has no origin


def _check_does_not_exist(folder: Path) -> None:
    if os.path.lexists(folder):
        raise InputError(file=str(folder), field="NAME", rule="already exists; choose another name")


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("name", metavar="NAME", help="name of the new directory and Python package")


def run(args: argparse.Namespace, templates: Mapping[str, Path] = _PROTOCOL_FILES) -> int:
    """Create the project. If any file cannot be written, nothing is left behind."""
    folder = Path(args.name)
    name = folder.name
    if not name.isidentifier() or not name.isascii() or name.startswith("__") or keyword.iskeyword(name):
        rule = "must be a Python package name: ASCII letters, digits and underscores, with no leading digit"
        raise UsageError("NAME", rule)
    if name in _PROJECT_FOLDERS or _is_existing_module(name):
        rule = f"the project would shadow the existing module {name!r}; choose another name"
        raise UsageError("NAME", rule)
    files = project_files(name, templates)
    with write_directory(folder, _check_does_not_exist) as staging:
        for file, content in files.items():
            path = staging / file
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content, "utf-8")
    if args.json:
        print(canonical_json.pretty({"project": str(folder), "files": list(files)}).decode())
        return PASSED
    for file in files:
        print(f"wrote {folder / file}")
    print("In another Python environment, install simharness from your clone first: pip install PATH/TO/simharness")
    print(f"Next: cd {folder} && pytest")
    return PASSED
