"""The tables of docs/systems/scenario_library.md agree with the files and their runs."""

from typing import Final

import pytest

from tests.lint.check import ROOT
from tests.scenario_library.library import FILES, LIBRARY, count, failed, finished, header, records, verdicts

TEXT: Final = ROOT.joinpath("docs/systems/scenario_library.md").read_text("utf-8")
ROWS: Final = [
    [cell.strip() for cell in line.strip().strip("|").split("|")] for line in TEXT.splitlines() if line.startswith("|")
]


def test_every_folder_has_a_row() -> None:
    folders = [path.name for path in (*LIBRARY.iterdir(), *LIBRARY.glob("battery/*")) if path.is_dir()]
    assert [name for name in folders if f"| `{name}` |" not in TEXT] == []


@pytest.mark.slow
def test_the_failures_of_the_battery() -> None:
    """Each file that is expected to fail has a row with the assertions that do."""
    failing = [name for name in FILES if name.startswith("battery/") and header(name).expected == "fail-until-fix"]
    told = {f"battery/{row[0].strip('`')}.toml": row[1] for row in ROWS if "/" in row[0]}
    assert told == {name: ", ".join(f"`{kind}`" for kind in sorted(failed(verdicts(name)))) for name in failing}


@pytest.mark.slow
def test_layer_a_table() -> None:
    """The three variants side by side."""
    table = {row[0]: row[1:] for row in ROWS if len(row) == 4}
    names = [f"reproduction/{cell.strip('`')}.toml" for cell in table[""]]
    runs = [finished(name) for name in names]
    probes = [(count(run, "SwimProbeAcked"), count(run, "SwimProbeSent", probe_kind="direct")) for run in runs]
    sizes = [max(record.event["size"] for record in records(run, "MessageSent")) for run in runs]
    depths = [max(record.event["enqueued_bytes"] for record in records(run, "RelayEnqueue")) for run in runs]
    assert table["probes acknowledged"] == [f"{acked} of {sent}" for acked, sent in probes]
    assert table["probe timeouts"] == [str(count(run, "SwimProbeTimedOut")) for run in runs]
    assert table["largest message"] == [f"{size:,} bytes" for size in sizes]
    assert table["deepest queue"] == [f"{depth:,} bytes" for depth in depths]
    for row in ("message_size_bounded", "relay_queue_depth_bounded"):
        (cells,) = [cells for name, cells in table.items() if name.startswith(f"`{row}`")]
        assert cells == ["Fail" if row in failed(verdicts(name)) else "Pass" for name in names]
