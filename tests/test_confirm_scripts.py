"""Each `confirm.py` runs as `properties/real/README.md` says: with its system's packages alone, and no PYTHONPATH.

The scripts need other packages and real servers, so the tests read their syntax trees.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from properties.real.entries import COLLECTION

SCRIPTS = sorted(COLLECTION.glob("*/findings/*/confirm.py"))
ADDS_PARENT = re.compile(r"sys\.path\.insert\(0, str\(Path\(__file__\)(?:\.resolve\(\))?\.parents\[(\d)\]\)\)")


def imported_modules(statement: ast.stmt) -> Iterator[str]:
    for node in ast.walk(statement):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module


def find_module(module: str, directories: list[Path]) -> Path | None:
    files = (directory.joinpath(*module.split(".")).with_suffix(".py") for directory in directories)
    return next((file for file in files if file.exists()), None)


def check_imports(file: Path, search_path: list[Path], system_folder: Path) -> None:
    """Follow the imports of a file in order, and extend `search_path` where the file extends `sys.path`."""
    for statement in ast.parse(file.read_text("utf-8")).body:
        if isinstance(statement, ast.Expr) and (match := ADDS_PARENT.fullmatch(ast.unparse(statement))):
            search_path.insert(0, file.parents[int(match[1])])
        for module in imported_modules(statement):
            package = module.partition(".")[0]
            assert package not in {"simharness", "tests"}, f"{file} must work without the simulator"
            if package == "properties" or find_module(module, [system_folder]):
                helper = find_module(module, search_path)
                assert helper, f"{file} imports {module}, which is not a module on sys.path"
                check_imports(helper, search_path, system_folder)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: str(script.relative_to(COLLECTION)))
def test_a_script_finds_its_helpers(script: Path) -> None:
    check_imports(script, [script.parent], system_folder=script.parents[2])


@pytest.mark.slow
def test_each_documented_command_has_the_same_form() -> None:
    files = [*COLLECTION.glob("*/README.md"), *COLLECTION.glob("*/findings/*/report.md"), *SCRIPTS]
    for file in files:
        for command in re.findall(r"[^`\n]*\bpython[^`\n]*confirm\.py", file.read_text("utf-8")):
            if file.name == "README.md":
                names = ["NAME", *(folder.name for folder in file.parent.glob("findings/*"))]
            else:
                names = [file.parent.name]
            assert command.strip() in [f"python findings/{name}/confirm.py" for name in names], file
