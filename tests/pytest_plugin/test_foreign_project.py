"""simharness installed beside a project that does not use it: every test of that project runs as without simharness."""

import os
import pstats
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.pytest_plugin import foreign_project
from tests.stateful.running import REPO, run_pytest

BESIDE = ("pytest-randomly", "pytest-cov", "pytest-asyncio", "pytest-timeout", "pytest-rerunfailures", "pytest-xdist")
OUR_MODULES = {
    "simharness",
    *(f"simharness.pytest_plugin{name}" for name in ("", ".plain_imports", ".plugin", ".session_state")),
    *("simharness.pytest_plugin.current_bytecode", "simharness.support", "simharness.support.stale_bytecode"),
    "simharness.support.own_package",
    *(
        f"simharness.services{name}"
        for name in ("", ".pytest_plugin", ".pytest_plugin.plugin", ".pytest_plugin.settings")
    ),
}
"""The plugin imports these at the start of pytest."""
SMALL_STANDARD_MODULES = {"hmac", "secrets"}
"""It imports these too, unless another plugin has done so."""
MAX_ADDED_CALLS_PERCENT = 5
"""The plugin may add so many function calls to that start."""


@pytest.mark.slow
def test_a_foreign_project_is_left_alone(tmp_path):
    """Its own options, fixtures, TOML files, Hypothesis profile, signals; a seed for Hypothesis switches nothing off."""
    done = run_pytest(
        foreign_project.write(tmp_path), "-q", "--hypothesis-seed=1", "--strict-config", "--strict-markers"
    )
    assert "7 passed, 1 xfailed" in done.stdout, done.stdout + done.stderr
    assert "simharness" not in done.stdout


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The interpreter of a new environment with the wheel and the common plugins."""
    place = tmp_path_factory.mktemp("installed")
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check")
    subprocess.run((*pip, "wheel", "-q", "--no-deps", "-w", place, REPO), check=True)
    subprocess.run((sys.executable, "-m", "venv", place / "venv"), check=True)
    python = place / "venv/bin/python"
    subprocess.run((python, *pip[1:], "install", "-q", *place.glob("*.whl"), *BESIDE), check=True)
    return python


def run(python: Sequence[str | Path], project: Path, *options: str) -> tuple[int, list[str]]:
    """Run pytest with an interpreter and its options; return the exit code and the sorted lines of the output without times."""
    clean = {
        key: value for key, value in os.environ.items() if not key.startswith(("PYTEST", "PYTHON", "HYPOTHESIS", "CI"))
    }
    quiet = ("-o", "asyncio_default_fixture_loop_scope=function")  # pytest-asyncio warns without it
    command = (*python, "-m", "pytest", "-rA", "--randomly-seed=1", *quiet, *options)
    done = subprocess.run(command, cwd=project, env=clean, capture_output=True, text=True, check=False)
    text = re.sub(
        r"\d+\.\d+s( \(\d+:\d+:\d+\))?|==+", "", done.stdout + done.stderr
    )  # no times, nor what fills their line
    # The line of dots has the order in which workers end.
    lines = sorted(line for line in text.splitlines() if not line.startswith("plugins:") and not line.endswith("%]"))
    return done.returncode, lines


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        (),
        ("-n", "2", "--cov=tests", "--reruns=1", "--timeout=60"),
        ("-p", "no:cacheprovider", "-W", "error", "--strict-config", "--hypothesis-seed=3"),
    ],
    ids=["plain", "plugins", "strict"],
)
def test_the_outcome_is_the_same_without_the_plugin(installed, tmp_path, options):
    """Exit code and the whole output, beside the common plugins."""
    project = foreign_project.write(tmp_path)
    ours, without = (run([installed], project, *options, *more) for more in ((), ("-p", "no:simharness")))
    assert ours[0] == 0, ours[1]
    assert ours == without


@pytest.mark.slow
def test_the_start_costs_next_to_nothing(installed, tmp_path):
    """Modules and function calls are counted. Time is not: equal starts differ by more than the plugin costs."""
    tmp_path.joinpath("test_it.py").write_text("import sys\ndef test_it(): print('modules:', *sys.modules)\n")

    def start(*options: str) -> tuple[set[str], int]:
        _, lines = run([installed, "-m", "cProfile", "-o", "calls.prof"], tmp_path, *options)
        (modules,) = (set(line.split()[1:]) for line in lines if line.startswith("modules:"))
        return modules, pstats.Stats(str(tmp_path / "calls.prof")).total_calls

    start()  # the first start fills the caches of byte code
    (modules, calls), (modules_without, calls_without) = start(), start("-p", "no:simharness")
    assert modules - modules_without - SMALL_STANDARD_MODULES == OUR_MODULES
    assert 100 * (calls - calls_without) < MAX_ADDED_CALLS_PERCENT * calls_without


_REWRITTEN = """
import sys
{first_line}
import hypothesis.stateful

def test_it():
    print("rewritten:", *[name for name, module in sys.modules.items() if "@pytest_ar" in getattr(module, "__dict__", ())])
"""


@pytest.mark.slow
@pytest.mark.parametrize("uses_simharness", [True, False])
def test_pytest_rewrites_only_the_entry_point_of_the_plugin(installed, tmp_path, uses_simharness):
    """Without a cache, each rewritten module is compiled in each session."""
    first_line = "from simharness import SimulationMachine" * uses_simharness
    tmp_path.joinpath("test_it.py").write_text(_REWRITTEN.format(first_line=first_line))

    def rewritten_with(*options):
        _, lines = run([installed], tmp_path, *options)
        (names,) = (set(line.split()[1:]) for line in lines if line.startswith("rewritten:"))
        return names

    rewritten = rewritten_with()
    assert {name for name in rewritten if name.startswith("simharness")} == OUR_MODULES
    assert "test_it" in rewritten
    # Newer versions of Hypothesis exempt themselves.
    is_expected = not uses_simharness and "hypothesis.stateful" in rewritten_with("-p", "no:simharness")
    assert ("hypothesis.stateful" in rewritten) == is_expected
