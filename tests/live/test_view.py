"""`simharness view` for the bundle of a live run."""

from pathlib import Path

from tests.cli.support import BREAKS, Terminal


def test_a_live_run_is_shown_from_its_bundle(simharness: Terminal) -> None:
    """It cannot run again, so the page shows the messages, events, snapshots and verdicts of the bundle."""
    simharness.bundle("x", BREAKS)
    manifest = Path("x/manifest.json")
    manifest.write_text(
        manifest.read_text("utf-8").replace('"reason": "duration"', '"source": "live", "reason": "duration"'), "utf-8"
    )
    assert simharness("view", "x", "--json", "--out", "x.html").json == {"view": "x.html", "failures": 1}
    shown = Path("x.html").read_text("utf-8")
    assert "The number of EchoReceived events is within its bounds. (max: 5)" in shown
    assert "Ping" in shown
    assert "messages of 2 peers" in shown
    assert "simharness live x/scenario.toml" in shown
