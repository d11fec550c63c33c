"""The compiled build (SIMHARNESS_COMPILE=1) writes the same bundles as the sources."""

import ast
import os
import runpy
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.lint.check import ROOT

SCENARIOS = (
    "parity/reference",
    "reproduction/relay_hol",
    "reproduction/gossip_flap",
    "topology/churn",
    "raft/leader_dies",
    "supervisor/smoke_slurm",
    "training/one_death",
)
FREE_NESTED = """
from simharness.model.network import Drop
chain = None
for _ in range(200_000):
    chain = [chain, Drop("lossy")]
del chain
"""
"""Python postpones the freeing of deeply nested objects. That once corrupted the memory before a native object."""


def test_each_pattern_names_a_module() -> None:
    """A renamed module does not silently become a slow one."""
    settings = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text(encoding="utf-8"))
    patterns = settings["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["custom"]["compiled"]
    assert [pattern for pattern in patterns if not list(ROOT.joinpath("simharness").glob(pattern))] == []


BUILD = runpy.run_path(str(ROOT / ".build" / "compile_modules.py"))


def test_the_ancestors_of_a_planted_bug_stay_open() -> None:
    """A class that only compiled classes inherit from does not."""
    texts = {
        "a.py": "class A: ...\nclass B(A): ...\nclass C: ...\nclass D(C): ...",
        "b.py": "from a import B\nclass Bug(B): ...",
    }
    found = BUILD["subclassed"]({Path(name): ast.parse(text) for name, text in texts.items()}, [Path("a.py")])
    assert sorted(name for _, name in found) == ["A", "B", "Bug"]


def test_a_native_class_behaves_like_its_source() -> None:
    """It has the same defaults and comparison, and no line moves."""
    text = ROOT.joinpath("simharness", "model", "network.py").read_text(encoding="utf-8")
    changed, module = BUILD["prepared"](text, ()), {"__name__": __name__}
    exec(changed, module)  # noqa: S102
    drop = module["Drop"]
    assert (drop.__bases__, changed.count("\n")) == ((object,), text.count("\n"))
    assert drop("lossy") == drop("lossy", -1, notices=()) != drop("lossy", 0)


def bundles(place: Path, package: Path) -> dict[str, bytes]:
    """Run the scenarios with the package in a directory; return the files of their bundles."""
    files = [str(ROOT / "scenarios" / f"{name}.toml") for name in SCENARIOS]
    command = [sys.executable, "-P", "-m", "simharness", "run", *files, "--out", str(place)]
    command += ["--messages", "4000"]  # some runs have more, and stop tracing on the way
    done = subprocess.run(
        command, env={**os.environ, "PYTHONPATH": str(package)}, capture_output=True, text=True, check=False
    )
    assert done.returncode in (0, 1), done.stderr
    paths = [path for path in sorted(place.rglob("*")) if path.is_file() and path.suffix != ".html"]
    return {path.relative_to(place).as_posix(): path.read_bytes() for path in paths}


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")
def test_compiled_and_pure_runs_are_equal(tmp_path: Path) -> None:
    """Builds the compiled wheel, and compares whole bundles. Without optimisation it builds faster; `.ci/wheels` optimises."""
    build = [
        sys.executable,
        "-m",
        "pip",
        "wheel",
        "--quiet",
        "--no-deps",
        "--no-build-isolation",
        "--wheel-dir",
        tmp_path,
        ROOT,
    ]
    subprocess.run(build, env={**os.environ, "SIMHARNESS_COMPILE": "1", "MYPYC_OPT_LEVEL": "0"}, check=True)
    (wheel,) = tmp_path.glob("*.whl")
    zipfile.ZipFile(wheel).extractall(tmp_path / "compiled")
    assert list(tmp_path.joinpath("compiled", "simharness", "engine").glob("engine.*.so"))
    checked = {**os.environ, "PYTHONMALLOC": "debug"}
    subprocess.run([sys.executable, "-c", FREE_NESTED], cwd=tmp_path / "compiled", env=checked, check=True)
    pure, compiled = bundles(tmp_path / "a", ROOT), bundles(tmp_path / "b", tmp_path / "compiled")
    assert pure.keys() == compiled.keys()
    assert [name for name in pure if pure[name] != compiled[name] and not name.endswith("manifest.json")] == []
