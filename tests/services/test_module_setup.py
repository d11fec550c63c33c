"""A test module that needs the set-up of pytest imports in its peer, or is refused."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PYTHON_WITH_PLUGINS = os.environ.get("PYTHON_WITH_PLUGINS", "")
TEST = "\nimport os, simharness as sim\n{}\n@sim.test(sim.system(test=dict(faults=False)))\ndef test_it():\n    assert {}\n"


def run_pytest(folder: Path, files: dict[str, str], python: str = sys.executable) -> str:
    folder.joinpath("tests").mkdir()
    for name, text in {"pytest.ini": "[pytest]\npythonpath = .", **files}.items():
        folder.joinpath(name).write_text(text)
    command = [python, "-m", "pytest", "--import-mode=importlib", "--sim-examples=1"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False).stdout


def test_a_module_gets_conftest_files_but_no_hooks(tmp_path: Path) -> None:
    files = {
        "conftest.py": "import os\nos.environ['OUTER'] = 'a'\ndef pytest_configure():\n    os.environ['HOOK'] = 'c'",
        "tests/conftest.py": "import os\nos.environ['INNER'] = os.environ['OUTER'] + 'b'",
        "config.py": "import os\nVALUE = os.environ.get('INNER')",
        "tests/helpers.py": "PORT = 80",
        "tests/test_conftest.py": TEST.format("import config\nos.environ['INNER']", "config.VALUE == 'ab'"),
        "tests/test_relative.py": TEST.format("from .helpers import PORT", "PORT == 80"),
        "tests/test_hook.py": TEST.format("os.environ['HOOK']", "True"),
    }
    output = run_pytest(tmp_path, files)
    assert "1 failed, 2 passed" in output, output
    assert "fails to import in the test peer: KeyError at test_hook.py:3" in output
    assert not list(tmp_path.rglob("*.toml"))


@pytest.mark.skipif(not PYTHON_WITH_PLUGINS, reason="needs pytest-django; see `.ci/nightly packages`")
def test_a_module_imports_the_models_of_django(tmp_path: Path) -> None:
    files = {
        "pytest.ini": "[pytest]\npythonpath = .\nDJANGO_SETTINGS_MODULE = settings",
        "settings.py": "INSTALLED_APPS = ['django.contrib.contenttypes']",
        "tests/test_models.py": TEST.format("from django.contrib.contenttypes import models", "models.ContentType"),
    }
    assert "1 passed" in run_pytest(tmp_path, files, PYTHON_WITH_PLUGINS)
