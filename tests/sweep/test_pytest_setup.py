"""A sweep finds the set-up of pytest in the objects of a module, not in its text."""

import pytest

from simharness.sweep.pytest_setup import has_setup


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
        ("pytest_plugins = 'tests.stateful.test_habits'", True),
    ],
)
def test_setup(source: str, expected: bool) -> None:
    module = {"pytest": pytest}
    exec(source, module)  # noqa: S102  # the module under test
    assert has_setup(module) == expected
