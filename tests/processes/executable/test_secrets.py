"""A secret that a setup command writes to its disk stays out of `.simharness`."""

from pathlib import Path

import pytest

from tests.services.test_secrets import check_no_leak


@pytest.mark.slow
def test_executables(tmp_path: Path) -> None:
    check_no_leak(tmp_path, executable=True, setup="sh -c 'echo $FILE_KEY $DATABASE_URL > settings'")
    cache = tmp_path / "private/simharness/setup"
    assert [path.name for path in cache.rglob("settings")] == ["settings"]
    assert cache.stat().st_mode & 0o077 == 0
