"""Paths and module names in strings still point to something. A stale one would raise no error, and only stop matching."""

import re
from pathlib import Path
from types import CodeType

import pytest

from simharness.processes.guest import deadlocks, stall_points
from simharness.processes.shared import stack_dump
from simharness.support import own_package

PACKAGE = Path(own_package.PACKAGE)
MODULE_IN_STRING = re.compile(r"""(?:["']|; ?from |"from )(simharness(?:\.[a-z_0-9]+){2,}|simharness\.\w+(?=\.["']))""")


def test_each_path_exists() -> None:
    paths = []
    for name, value in vars(own_package).items():
        if name.isupper() and not name.startswith("WHEEL_"):
            paths += [value] if isinstance(value, str) else value
    assert own_package.GUEST_SCRIPT in paths
    assert [path for path in paths if not Path(path).exists()] == []


def test_each_module_in_a_string_exists() -> None:
    modules = {name for file in PACKAGE.rglob("*.py") for name in MODULE_IN_STRING.findall(file.read_text("utf-8"))}
    assert "simharness.processes" in modules
    paths = [PACKAGE.parent / module.replace(".", "/") for module in sorted(modules)]
    assert [path for path in paths if not path.is_dir() and not path.with_suffix(".py").is_file()] == []


def test_no_other_module_climbs_up_from_its_own_file() -> None:
    climbs = re.compile(r"\(__file__\)(\.resolve\(\))?\.parent|dirname\(__file__|(?<!\.)__file__\.removesuffix")
    files = {file.name for file in PACKAGE.rglob("*.py") if climbs.search(file.read_text("utf-8"))}
    assert files - {"public_names.py"} == {"own_package.py"}


def compile_functions(pattern: str) -> list[CodeType]:
    """Return all code objects of the matching files below `processes/`, without importing them."""
    codes = [compile(file.read_bytes(), file, "exec") for file in Path(own_package.PROCESSES).rglob(pattern)]
    for code in codes:  # the list grows
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    return codes


def test_each_function_that_runs_a_program_exists() -> None:
    """After a rename, the code below such a function would silently lose its stall points."""
    assert stall_points._CALLERS - {code.co_qualname for code in compile_functions("guest/*.py")} == set()


@pytest.mark.parametrize(
    ("runtime", "names"),
    [
        ("program", {*deadlocks._OUR_LOCK_CALLS, deadlocks._OUR_THREAD_JOIN, deadlocks._OUR_FILE_LOCK_WAIT}),
        ("tracer", {*deadlocks._OUR_LOCK_CALLS}),
    ],
)
def test_each_function_in_which_a_thread_blocks_exists(runtime: str, names: set[str]) -> None:
    """After a rename, deadlocks would pass. Both runtimes define `Lock`, so each is checked separately."""
    functions = {code.co_qualname: code for code in compile_functions(f"{runtime}/guest/*.py")}
    assert names - functions.keys() == set()
    # The detector finds the lock or the thread in the variable `self`.
    assert [name for name in names if "." in name and "self" not in functions[name].co_varnames] == []


def test_the_functions_in_which_threads_wait_exist() -> None:
    """After a rename, the report of a busy program could blame a thread that only waits."""
    assert set(stack_dump._WAITING_FUNCTIONS) <= {code.co_name for code in compile_functions("program/guest/*.py")}


def test_each_function_that_a_runtime_looks_for_exists() -> None:
    """The two runtimes compare `co_qualname` with the names of their own methods."""
    files = Path(own_package.PROCESSES).glob("*/guest/*.py")
    names = {name for file in files for name in re.findall(r'co_qualname == "(.+?)"', file.read_text("utf-8"))}
    assert names
    assert names - {code.co_qualname for code in compile_functions("guest/*.py")} == set()
