"""Paths and module names in strings still point to something. A stale one would raise no error, and only stop matching."""

import re
from pathlib import Path

import pytest

from simharness.support import own_package

PACKAGE = Path(own_package.PACKAGE)
MODULE_IN_STRING = re.compile(r"""(?:["']|; ?from |"from )(simharness(?:\.[a-z_0-9]+){2,}|simharness\.\w+(?=\.["']))""")


def test_each_path_exists() -> None:
    """Only a wheel has the paths `WHEEL_*`, and the tests of `systems/training` check its path."""
    paths = []
    for name, value in vars(own_package).items():
        if name.isupper() and not name.startswith(("WHEEL_", "PYTORCH_")):
            paths += [value] if isinstance(value, str) else value
    assert own_package.HOST_CALLERS[0] in paths
    assert [path for path in paths if not Path(path).exists()] == []


def test_each_module_in_a_string_exists() -> None:
    modules = {name for file in PACKAGE.rglob("*.py") for name in MODULE_IN_STRING.findall(file.read_text("utf-8"))}
    assert "simharness.cli.commands.run_command" in modules
    paths = [PACKAGE.parent / module.replace(".", "/") for module in sorted(modules)]
    assert [path for path in paths if not path.is_dir() and not path.with_suffix(".py").is_file()] == []


@pytest.mark.slow
def test_no_other_module_climbs_up_from_its_own_file() -> None:
    climbs = re.compile(r"\(__file__\)(\.resolve\(\))?\.parent|dirname\(__file__|(?<!\.)__file__\.removesuffix")
    files = {file.name for file in PACKAGE.rglob("*.py") if climbs.search(file.read_text("utf-8"))}
    assert files - {"public_names.py"} == {"own_package.py"}
