"""Paths and function names in strings still point to something. A stale one would raise no error, and only stop matching."""

import re
from pathlib import Path
from types import CodeType

import pytest

from simharness.processes.guest import deadlocks, stall_points
from simharness.processes.shared import stack_dump
from simharness.support import own_package

PROCESSES = Path(own_package.PACKAGE, "processes")


def test_each_path_exists() -> None:
    sources = [file.read_text("utf-8") for file in PROCESSES.rglob("*.py")]
    paths = [path for source in sources for path in re.findall(r'"\{own_package\.PACKAGE\}(.*?)"', source)]
    assert "processes/tracer/shared/guest_script.py" in paths
    assert [path for path in paths if not Path(own_package.PACKAGE, path).exists()] == []


def compile_functions(pattern: str) -> list[CodeType]:
    """Return all code objects of the matching files below `processes/`, without importing them."""
    codes = [compile(file.read_bytes(), file, "exec") for file in PROCESSES.rglob(pattern)]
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
    files = PROCESSES.glob("*/guest/*.py")
    names = {name for file in files for name in re.findall(r'co_qualname == "(.+?)"', file.read_text("utf-8"))}
    assert names
    assert names - {code.co_qualname for code in compile_functions("guest/*.py")} == set()
