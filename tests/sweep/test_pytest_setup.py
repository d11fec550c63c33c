"""A sweep finds the set-up of pytest in the objects of a module, not in its text."""

from pathlib import Path

import pytest

from simharness.sweep.pytest_setup import has_setup
from simharness.sweep.scenario_targets import _files_of_test


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("# no autouse=True\n'def setup_module('", False),
        ("@pytest.fixture\ndef unused(): pass", False),
        ("from unittest import TestCase", False),
        ("ON = True\n@pytest.fixture(autouse=ON)\ndef patched(): pass", True),
        ("pytestmark = pytest.mark.usefixtures('db')", True),
        ("@pytest.mark.usefixtures('db')\ndef test(): pass", True),
        ("from os import getpid as teardown_function", True),
        ("class Test:\n def setUp(self): pass", True),
        ("def pytest_runtest_makereport(item, call): pass", True),
        ("pytest_plugins = 'tests.stateful.test_habits'", True),
    ],
)
def test_setup(source: str, expected: bool) -> None:
    module = {"pytest": pytest}
    exec(source, module)  # noqa: S102  # the module under test
    assert has_setup(module) == expected


def test_a_conftest_above_the_working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder := tmp_path / "project/tests").mkdir(parents=True)
    for name in ("conftest.py", "project/conftest.py", "project/pytest.ini", "project/tests/test_it.py"):
        (tmp_path / name).touch()
    monkeypatch.chdir(folder)
    assert _files_of_test("test_it.py::It") == [tmp_path / "project/conftest.py", Path("test_it.py")]
