"""Imports do not count towards `max_busy_calls`, but loops around them and inside them do."""

import sys
from pathlib import Path

import pytest

from simharness.processes.host import workload
from simharness.support.errors import EngineAbort
from tests.processes.executable.support import run, shell

pytestmark = pytest.mark.slow
PYTHON = f"{sys.executable} -S"


def test_workers_import_more_than_the_limit_allows() -> None:
    worker = f"{PYTHON} -c 'import argparse, logging, tempfile; print(1)'"
    assert run({"a": shell(f"{worker} & {worker} & wait", max_busy_calls=500)}).printed() == ["1", "1"]


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(f"while true; do {PYTHON} -c 'import json'; done", id="restarts"),
        pytest.param(f"{PYTHON} -c 'import importlib, keyword\nwhile True: importlib.reload(keyword)'", id="reloads"),
        pytest.param(f"{PYTHON} -c 'import polling'", id="polls in an import"),
    ],
)
def test_an_endless_loop_is_still_aborted(script: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workload, "_MAX_FREE_LOADS", 2)
    tmp_path.joinpath("polling.py").write_text("import os\nwhile True: os.getppid()")
    with pytest.raises(EngineAbort, match="program-stays-busy") as raised:
        run({"a": shell(script, max_busy_calls=500, directory=str(tmp_path))})
    assert raised.value.at_ns is not None
    assert raised.value.at_ns < 10_000_000
