"""Row files from strangers, and text that a terminal would obey."""

import io
import sys
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from simharness.cli.stdio import Output
from simharness.sweep.row_file import RowFile, RowFileHeader
from tests.cli.support import HOLDS, Terminal
from tests.cli.test_foreign_bundles import COMMANDS, reseal

ROW = {"seed": 0, "case": {}, "digest": "", "outcome": "Pass", "verdicts": {}, "failed": [], "faults": {}}


@pytest.mark.slow
@pytest.mark.parametrize(
    "changed",
    [
        {"outcome": []},
        {"outcome": "Great"},
        {"verdicts": {"Fail": "1"}},
        {"faults": [1]},
        {"failed": [{}]},
        {"sums": {"steps": "7"}},
        {"seed": -1},
    ],
)
def test_a_row_of_another_form_is_refused(simharness: Terminal, changed: dict[str, object]) -> None:
    """Even below the right header."""
    # The first load of the target in a process changes the digest of the code. So it comes before the header is made.
    Path("other").write_text("no header\n", "ascii")
    assert simharness("sweep", "gossip_flap", "--seeds", "0..1", "--out", "other").code == 2
    with RowFile(Path("rows"), RowFileHeader(sweep="gossip_flap")) as file:
        file.append(ROW | changed)
    said = simharness("sweep", "gossip_flap", "--seeds", "0..1", "--out", "rows")
    assert (said.code, said.err.splitlines()[:2]) == (2, ["file: rows", "field: --out"])
    assert "line 2 does not belong to this sweep: " in said.err
    assert " - at `" in said.err


def test_text_of_a_file_cannot_steer_the_terminal(simharness: Terminal) -> None:
    """Neither by escape sequences, nor by lines that look like ours."""
    simharness.bundle(
        "x", HOLDS, '[[assertions]]\nkind = "event_count"\nevent_kind = "\\u001b[2J\\nverdict  9 Pass"\nmin = 1\n'
    )
    said = simharness("eval", "x")
    assert "\x1b" not in said.out
    assert not any(line.startswith("verdict  9") for line in said.out.splitlines())


def test_standard_output_escapes_controls_but_not_its_own_colours() -> None:
    """C0 and C1 controls, and marks that change the order of letters."""
    stream = io.StringIO()
    with redirect_stdout(Output(stream)):  # type: ignore[type-var]
        sys.stdout.write("\x1b[32mPass\x1b[0m\ta\x1b[8m\x9b2J\u202eb\r\n")
    assert stream.getvalue() == "\x1b[32mPass\x1b[0m\ta\\u001b[8m\\u009b2J\\u202eb\\u000d\n"


def test_a_reader_loads_no_code_that_only_the_bundle_names(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The scenario of a bundle may name any module as a host kind."""
    simharness.bundle("x", '[[assertions]]\nkind = "event_count"\nevent_kind = "Never"\nmax = 1\n')
    bundle = simharness.directory / "x"
    simharness.directory.joinpath("named_kind.py").write_text("raise SystemExit('it ran')")
    monkeypatch.syspath_prepend(str(simharness.directory))
    scenario = bundle / "scenario.toml"
    scenario.write_text(scenario.read_text().replace('kind = "echo"', 'kind = "named_kind:KIND"'))
    reseal(bundle)
    for argv in COMMANDS:
        if argv[0] != "replay":
            assert "it ran" not in simharness(*argv).err
    assert "named_kind" not in sys.modules
