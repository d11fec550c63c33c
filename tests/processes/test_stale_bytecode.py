"""An edit that keeps the size and the mtime of a file takes effect in programs and executables."""

from pathlib import Path

import pytest

from tests.processes.executable.support import needs
from tests.support.test_stale_bytecode import check_that_the_edited_code_runs


@pytest.mark.slow
@pytest.mark.parametrize(
    "peer",
    [
        pytest.param('{ id = "a", kind = "program", kind_config = { entry = "script" } }', id="program"),
        pytest.param(
            '{ id = "a", kind = "executable", kind_config = { command = ["python", "-m", "script"] } }',
            id="executable",
            marks=needs(),
        ),
        pytest.param(
            '{ id = "a", kind = "executable", kind_config = { command = ["python", "-O", "-m", "script"] } }',
            id="executable with -O",
            marks=needs(),
        ),
    ],
)
def test_the_command_runs_the_edited_code(peer: str, tmp_path: Path) -> None:
    check_that_the_edited_code_runs(peer, tmp_path)
