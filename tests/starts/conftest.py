"""These tests skip without the software that they need, like the other tests of executables."""

from tests.processes.executable.conftest import pytest_itemcollected  # noqa: F401  # a hook
