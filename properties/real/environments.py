"""Create and cache a virtual environment for each third-party system under test.

Each system pins its own dependencies, so each gets an environment under `.venv-real/`. An
environment stores the *recipe* that it was built from, and is rebuilt when the recipe changes.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from properties.real.entries import ROOT

ENVIRONMENTS: Final = ROOT / ".venv-real"


class CommandFailedError(Exception):
    """A command could not start or gave an unexpected result."""


class Environment(NamedTuple):
    """A virtual environment."""

    directory: Path

    @property
    def packages(self) -> Path:
        """The environment's `site-packages` directory."""
        return max(self.directory.glob("lib/python*/site-packages"))

    def install_programs(self, packages: Sequence[str]) -> None:
        """Install packages of conda-forge, in place of earlier ones."""
        conda = shutil.which("micromamba") or "conda"
        self.run("conda", conda, "create", "-qy", "--prefix", self.directory / "conda", "-c", "conda-forge", *packages)

    def run(self, step: str, *command: str | Path, cwd: Path = ROOT) -> None:
        """Run a command with this environment first on PATH, and log its output to `<step>.log` in the environment.

        Raises:
            CommandFailedError: If the command is missing or its exit code is not 0.
        """
        folders = self.directory / "bin", self.directory / "conda" / "bin", os.environ["PATH"]
        variables = os.environ | {"PATH": os.pathsep.join(map(str, folders))}
        log = self.directory / f"{step}.log"
        with log.open("w") as output:
            try:
                exit_code = subprocess.call(command, cwd=cwd, env=variables, stdout=output, stderr=output)  # noqa: S603  # our own commands
            except FileNotFoundError:
                raise CommandFailedError(f"{step}: install {command[0]}") from None
        if exit_code:
            raise CommandFailedError(f"{step}: exit code {exit_code}, see {log}")


def environment(
    name: str, dependencies: Sequence[str], patches: Sequence[Path] = (), *, python: str = ""
) -> Environment:
    """Return an environment with this checkout of simharness and `dependencies`, building it if necessary.

    `patches` are applied in order to the installed packages. `python` defaults to the running interpreter. All
    environments of an interpreter share one copy of pip and of simharness's dependencies, which
    saves 70 MB each.

    Raises:
        CommandFailedError: If a package cannot be installed, or a patch does not apply.
    """
    harness_dependencies = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    shared_name = f"simharness-{python}" if python else "simharness"
    shared = _build(shared_name, [*harness_dependencies, "--editable", str(ROOT)], python=python)
    return _build(name, dependencies, patches, shared, python)


def _build(
    name: str,
    dependencies: Sequence[str],
    patches: Sequence[Path] = (),
    shared: Environment | None = None,
    python: str = "",
) -> Environment:
    """Build an environment unless it is up to date. It can also import the packages of `shared`, via a .pth file."""
    venv = Environment(ENVIRONMENTS / name)
    patch_contents = [patch.read_bytes() for patch in patches]
    recipe = repr((str(venv.directory), python or sys.version, list(dependencies), patch_contents))
    recipe_file = venv.directory / "recipe"
    if recipe_file.exists() and recipe_file.read_text("utf-8") == recipe:
        return venv
    sys.stderr.write(f"installing the packages of {name}\n")
    shutil.rmtree(venv.directory, ignore_errors=True)
    venv.directory.mkdir(parents=True)
    venv_options = ["--without-pip"] if shared else []
    venv.run("venv", python or sys.executable, "-m", "venv", *venv_options, venv.directory)
    if shared:
        venv.packages.joinpath("simharness.pth").write_text(f"{shared.packages}\n{ROOT}\n", "utf-8")
    if dependencies:
        venv.run("pip", "python", "-m", "pip", "install", *dependencies)
    for patch in patches:
        venv.run("patch", "patch", "--force", "--strip=1", f"--input={patch}", cwd=venv.packages)
        remove_bytecode(patch, venv.packages)
    recipe_file.write_text(recipe, "utf-8")  # last, so that an interrupted installation is not reused
    return venv


def remove_bytecode(patch: Path, packages: Path) -> None:
    """Remove the bytecode of the files that a patch changes.

    Python compares only a source's size and the second of its last change. So it ignores a patch
    that keeps the size and is applied right after the installation.
    """
    for name in re.findall(r"^\+\+\+ [^/]*/(\S+)", patch.read_text("utf-8"), re.MULTILINE):
        source = packages / name
        for bytecode in source.parent.glob(f"__pycache__/{source.stem}.*.pyc"):
            bytecode.unlink()
