"""Build hook: a wheel has its commit and the library properties; with SIMHARNESS_COMPILE=1 its hot modules are compiled."""

import ast
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_SETUP = """
import os, sys
from mypyc.build import mypycify
from setuptools import setup

options = ["--follow-imports=silent", "--ignore-missing-imports", "--disable-error-code=unused-ignore"]
modules = mypycify([*options, *sys.argv[1:]], opt_level=os.environ.get("MYPYC_OPT_LEVEL", "1"), debug_level="0")
for module in modules:
    module.extra_compile_args.append("-fwrapv")  # the random streams rely on it
setup(name="compiled", packages=[], ext_modules=modules, script_args=["build_ext", "--inplace"])
"""


def compilable(path):
    """Return whether mypyc compiles a module as it is: it ignores keywords of a class, such as `frozen` of a msgspec Struct."""
    nodes = ast.walk(ast.parse(path.read_text(encoding="utf-8")))
    return not any(isinstance(node, ast.ClassDef) and node.keywords for node in nodes)


class BuildHook(BuildHookInterface):
    """Puts generated files into the wheel, and nothing into the checkout."""

    def dependencies(self):
        """Only a compiled build needs a compiler. mypyc reads the types of the other packages."""
        return ["mypy>=1.15", "setuptools>=65", "msgspec>=0.19", "orjson>=3.10"] if self._compiles() else []

    def initialize(self, version, build_data):
        """Add the generated files."""
        if version == "editable":
            return
        self._made = Path(tempfile.mkdtemp(prefix="simharness-build-"))
        self._add_commit(build_data["force_include"])
        library = Path(self.root, "properties")
        for path in library.rglob("*.py"):
            build_data["force_include"][str(path)] = f"simharness/_library/{path.relative_to(library)}"
        if self._compiles():
            build_data["pure_python"], build_data["infer_tag"] = False, True
            self._add_compiled(build_data["force_include"])

    def finalize(self, version, build_data, artifact_path):
        """Remove the scratch directory."""
        if version != "editable":
            shutil.rmtree(self._made)

    def _compiles(self):
        return os.environ.get("SIMHARNESS_COMPILE") == "1"

    def _add_commit(self, files):
        """Ask git for the commit; outside a checkout, add nothing (ruling B6)."""
        if not Path(self.root, ".git").exists():
            return
        command = ["git", "-C", self.root, "rev-parse", "--short=12", "HEAD"]
        try:
            commit = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        except (OSError, subprocess.CalledProcessError):
            return
        file = self._made / "_commit.txt"
        file.write_text(commit, encoding="ascii")
        files[str(file)] = "simharness/_commit.txt"

    def _add_compiled(self, files):
        """Compile the modules that pyproject.toml lists. Their sources stay in the wheel, for tracebacks."""
        package = shutil.copytree(
            Path(self.root, "simharness"),
            self._made / "simharness",
            ignore=shutil.ignore_patterns("__pycache__", "*.so"),
        )
        modules = sorted(
            str(path.relative_to(self._made))
            for path in {path for pattern in self.config["compiled"] for path in package.glob(pattern)}
            if compilable(path)
        )
        command = [sys.executable, "-c", _SETUP, *modules]
        subprocess.run(command, cwd=self._made, check=True)
        for path in self._made.rglob("*.so"):
            place = path.relative_to(self._made)
            if place.parts[0] != "build":
                files[str(path)] = str(place)
