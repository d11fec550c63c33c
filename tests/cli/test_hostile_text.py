"""Events, messages and snapshots with markup and control characters, through every command that shows a run."""

import shutil

import pytest

from tests.cli.support import Terminal

_TEXT = "\x1b[31;1m\x9b2J\x07\u202e<script>alert(1)</script>"
_HOST = f"""
import json

import simharness as sim

TEXT = {_TEXT!r}


class Host:
    def __init__(self, context):
        self._sends = context.host_id == "a"

    def start(self, now_ns):
        if self._sends:
            return [sim.host.RecordEvent({{"kind": TEXT, TEXT: TEXT}}), sim.host.Send("b", {{TEXT: TEXT}})]
        return []

    def recv(self, message, now_ns):
        return [sim.host.RecordEvent({{"kind": "Got", "text": TEXT}})]

    def snapshot(self):
        return json.dumps({{TEXT: TEXT, "state": TEXT}}).encode()


KIND = sim.JsonKind("hostile", Host)
"""
_SCENARIO = """
name = "\\u001b\\u202e<script>alert(1)</script>"
seed = 1
duration_ns = 50_000_000
peers = [{ id = "a", kind = "hostile_text:KIND" }, { id = "b", kind = "hostile_text:KIND" }]
snapshots = [{ at_ns = 40_000_000 }]
assertions = [{ kind = "event_count", event_kind = "Got", max = 0 }]
[[meshes]]
"""
_COMMANDS = {
    "run x.toml --out x": 1,
    "eval x": 1,
    "replay x": 0,
    "diff x y": 1,
    "view x --out view.html": 0,
    "view x --out view.svg": 0,
    "view y/scenario.toml --out file.html": 0,
    "explain x.toml --out why.html": 0,
    "shrink x.toml --out small.toml": 0,
    "swim render x --out tables": 0,
    "swim export --to production x --out x.tgz": 0,
    "swim render x.tgz --out again": 0,
    "sweep x.toml --seeds 0..2 --jobs 1": 1,
}


@pytest.mark.slow
def test_text_stays_text(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """No command prints a control character, and no page contains the markup."""
    monkeypatch.syspath_prepend(simharness.directory)
    simharness.directory.joinpath("hostile_text.py").write_text(_HOST, "utf-8")
    simharness.directory.joinpath("x.toml").write_text(_SCENARIO, "utf-8")
    for line, code in _COMMANDS.items():
        said = simharness(*line.split())
        assert said.code == code, (line, said)
        assert all(char in "\n\t" or char.isprintable() for char in said.out + said.err), line
        if line.startswith("run"):
            shutil.copytree("x", "y")
            events = simharness.directory / "y" / "events.ndjson"
            events.write_bytes(events.read_bytes().replace(b'"Got"', b'"Other\\u001b"'))
    pages = [path for path in simharness.directory.rglob("*") if path.suffix in (".html", ".svg", ".md", ".tsv")]
    assert len(pages) > 8
    for page in pages:
        text = page.read_text("utf-8")
        assert "<script>alert" not in text.replace("\\<", ""), page
        assert "\u202e" not in text, page
        assert all(char in "\n\t" or ord(char) >= ord(" ") for char in text), page
