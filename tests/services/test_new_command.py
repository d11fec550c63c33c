"""`simharness new --service` writes a project that finds its planted bug."""

import pytest

from tests.documents import play


@pytest.mark.slow
def test_the_service_project_finds_its_bug(tmp_path) -> None:
    project = play("$ simharness new --service bank\n$ cd bank\n", tmp_path)
    play("$ pytest --hypothesis-seed=1 # exits with 1\n...\n...assert 2 == 1\n...\n", project)
