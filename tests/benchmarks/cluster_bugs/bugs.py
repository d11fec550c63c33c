"""The bugs of the benchmark, and the installation of the versions that have them.

A bug is a folder with `bug.toml` and an ordinary test in `test_bug.py`. The test finds its servers on `PATH`, and may import
the modules of `systems/`, which start a cluster and know no bug. Most folders also have `test_witness.py`, whose
hand-placed faults show the symptom. No search uses it.

The twenty bugs of `tuning/` and `sealed/` were sorted by `report`, shuffled by `random.Random(123)`, and split in half.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import msgspec

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[2]
GROUPS: Final = ("known", "tuning", "sealed")
_INSTALLS: Final = ROOT / ".venv-ci" / "cluster_bugs"


class Version(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A release of a system, with the libraries of its test."""

    name: str
    conda: tuple[str, ...] = ()
    pip: tuple[str, ...] = ()
    debian: tuple[str, ...] = ()
    """Packages that must be on the machine. `.ci/on_demand` installs them."""

    def install(self) -> dict[str, str]:
        """Install this version unless it is there, and return the environment in which a test finds it."""
        programs, libraries = _folder_of(self.conda), _folder_of(self.pip)
        if self.conda:
            conda = shutil.which("micromamba") or "conda"
            _install(programs, conda, "create", "-qy", "--prefix", programs, "--channel", "conda-forge", *self.conda)
        if self.pip:
            _install(libraries, sys.executable, "-m", "pip", "install", "-q", "--target", libraries, *self.pip)
        path = os.pathsep.join(map(str, (libraries / "bin", programs / "bin", os.environ["PATH"])))
        return os.environ | {"PATH": path, "PYTHONPATH": str(libraries)}


class Bug(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of `bug.toml`."""

    system: str
    report: str
    """The address of the public report."""
    summary: str
    trigger: str
    """What has to happen, according to the report."""
    symptom: str
    pattern: str
    """A regular expression for the symptom, which is searched for in the report of a failure."""
    evidence: str
    """How we know that `buggy` has the bug."""
    buggy: Version
    fixed: Version | None = None
    test: str = ""
    """A test in place of `test_bug.py`, with its path from `project/`."""


def bug_folders(group: str) -> list[Path]:
    """Return the folders of one of the `GROUPS`."""
    return sorted(file.parent for file in HERE.glob(f"{group}/*/bug.toml"))


def read_bug(folder: Path) -> Bug:
    """Read the description of the bug in `folder`."""
    return msgspec.toml.decode((folder / "bug.toml").read_bytes(), type=Bug)


def copy_project(folder: Path, destination: Path) -> None:
    """Put the files of a bug beside those of `systems/`, as they would be in a user's project."""
    for source in (HERE / "systems", folder):
        shutil.copytree(source, destination, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".*", "__pycache__"))


def _folder_of(packages: tuple[str, ...]) -> Path:
    return _INSTALLS.resolve() / hashlib.sha256(" ".join(packages).encode()).hexdigest()[:12]


def _install(folder: Path, *command: str | Path) -> None:
    is_complete = folder / "installed"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # two benchmarks may run at once
        if not is_complete.exists():
            shutil.rmtree(folder, ignore_errors=True)
            subprocess.run(command, check=True)
            is_complete.touch()
