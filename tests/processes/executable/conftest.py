"""Each test of this folder needs the tracer."""

import pytest

from tests.processes.executable.support import needs


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(needs())
