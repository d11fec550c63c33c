"""The pages that need servers work as they are printed. `tests/documents.py` explains the markers."""

from pathlib import Path

import pytest

from tests.documents import WITH_SERVERS, follow
from tests.processes.executable.support import needs


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=needs(*servers, packages=packages))
        for page, (servers, packages) in WITH_SERVERS.items()
    ],
)
def test_a_reader_can_follow_the_page(page: str, tmp_path: Path) -> None:
    follow(page, tmp_path)
