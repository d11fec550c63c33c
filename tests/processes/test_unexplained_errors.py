"""The report of a scenario file begins with the first error that no fault explains."""

import json
import re
from pathlib import Path

import pytest

from simharness.cli.main import main

SCENARIO = """
name = "late"
seed = 0
duration_ns = 70_000_000_000
peers = [{{ id = "a", kind = "program", kind_config = {{ entry = "tests.processes.apps.late_error:main", args = {args} }} }}]
mutations = [{{ kind = "peer_pause", peer = "a", at_ns = {fault_s}_000_000_000, duration_ns = 1_000_000 }}]
"""


@pytest.mark.parametrize(
    ("fault_s", "args", "order"),
    [
        (1, ["60", "timeout"], ["TimeoutError", "ConnectionResetError"]),
        (1, ["5", "bug"], ["KeyError", "ConnectionResetError"]),
        (1, ["5", "timeout"], ["ConnectionResetError", "TimeoutError"]),
        (3, ["5", "bug"], ["ConnectionResetError", "KeyError"]),
    ],
    ids=["long after the fault", "no outage error", "both explained", "before the fault"],
)
def test_an_explained_error_comes_last(
    fault_s: int, args: list[str], order: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "late.toml"
    file.write_text(SCENARIO.format(fault_s=fault_s, args=args))
    assert main(["run", str(file), "--out", str(tmp_path / "out"), "--page"]) == 1
    report, _, story = capsys.readouterr().out.partition("\nverdict ")
    assert re.findall(r"signature=(\w+)", report) == order[:1]
    assert re.findall(r"^ +(\w+Error)$", report, re.MULTILINE) == order
    assert ("probably caused" in report) is (order[0] != "ConnectionResetError")
    assert (order[0] in story, order[0] == "ConnectionResetError" and order[1] in story) == (True, False)

    (verdict,) = json.loads((tmp_path / "out/verdicts.json").read_text())
    assert verdict["evidence"][0]["virtual_time_ns"] // 10**9 == 2
