"""Build hook: adds the commit, and to a wheel the library properties."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BuildHook(BuildHookInterface):
    """Puts generated files into the wheel, and nothing into the checkout."""

    def initialize(self, version, build_data):
        """Add the generated files."""
        if version == "editable":
            return
        self._made = Path(tempfile.mkdtemp(prefix="simharness-build-"))
        self._add_commit(build_data["force_include"])
        if self.target_name == "sdist":
            return
        library = Path(self.root, "properties")
        for path in library.rglob("*.py"):
            if not path.is_relative_to(library / "real"):  # tests of other people's software
                build_data["force_include"][str(path)] = f"simharness/_library/{path.relative_to(library)}"

    def finalize(self, version, build_data, artifact_path):
        """Remove the scratch directory."""
        if version != "editable":
            shutil.rmtree(self._made)

    def _add_commit(self, files):
        """Ask git for the commit; outside a checkout, add nothing."""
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
