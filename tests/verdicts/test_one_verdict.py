"""pytest, `sweep`, `watch` and `run` give the same verdict."""

import re
import shlex

import orjson
import pytest
from hypothesis import find
from msgspec.structs import replace

import simharness as sim
from simharness.cli import watch_edits
from simharness.support.errors import EngineAbort
from tests.cli.support import Terminal
from tests.documents import ROOT
from tests.stateful.running import project, run_pytest

_MODULE = """
import os, time

def dies():
    time.sleep(0.2)
    raise RuntimeError("the server dies in every run")

class Host:
    def __init__(self, context):
        self.restarted = context.instance > 0

    def tick(self, now_ns):
        assert not self.restarted, "recovery is broken"
        return []

    def recv(self, message, now_ns):
        return []

if "PEER" not in os.environ:
    import simharness as sim

    KIND = sim.JsonKind("{name}:KIND", Host)

    class Property(sim.SimulationMachine):
        scenarios = sim.meshes(KIND, peers=1)
        assertions = (sim.EventCount(event_kind="Wrong", max=0),)
        max_duration_ms, max_examples = 1_000, 20
        {change}
"""
_CASES = {
    "sound": ("", 0, 0, None),
    "host_raises": ("faults = sim.faults(sim.fault.Restart)", 1, 4, 4),
    "program_dies": (
        "scenarios = sim.meshes('program', peers=1, config=dict(entry='test_program_dies:dies'))",
        1,
        1,
        1,
    ),
    "floods": ("max_dispatches = 3", 1, 4, 4),
    "vacuous": ("assertions = (sim.EventCount(event_kind='Wrong', max=5),)", 1, 3, None),
}
"""A change of the property, and the exit codes of pytest, of `sweep`, and of the replay that pytest prints."""


@pytest.mark.slow
@pytest.mark.parametrize("case", _CASES)
def test_all_commands_agree(simharness: Terminal, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    """Whatever fails in pytest is not green elsewhere."""
    change, pytest_code, sweep_code, replay_code = _CASES[case]
    name = f"test_{case}"
    project(simharness.directory, **{name: _MODULE.format(name=name, change=change)})
    target = f"{name}.py::Property"
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTHONHASHSEED", "0")
    monkeypatch.setattr(watch_edits, "_watch_files", lambda _: iter([()]))

    turn = orjson.loads(simharness("watch", target, "--json").out)
    assert turn["verdicts"]["pytest"] == ("Fail" if pytest_code else "Pass")
    assert ("1 failed" if pytest_code else "1 passed") in turn["message"]
    done = run_pytest(simharness.directory, "-q", target)
    assert done.returncode == pytest_code
    assert simharness("sweep", target, "--seeds", "0..8", "--jobs", "1").code == sweep_code
    replay = re.search(r"^replay: +simharness (.*)", done.stdout, re.MULTILINE)
    assert (replay and simharness(*shlex.split(replay[1]), "--no-page").code) == replay_code


class Voter:
    """Records a list that it changes later, and the value of its setting."""

    def __init__(self, context):
        self.votes, self.value = ["a"], (0, 0.5 if context.config else 0)

    def start(self, now_ns):
        return [sim.host.RecordEvent({"kind": "Committed", "votes": self.votes, "value": self.value})]

    def tick(self, now_ns):
        self.votes.append("b")
        return []

    def recv(self, message, now_ns):
        return []


VOTER = sim.JsonKind("tests.verdicts.test_one_verdict:VOTER", Voter)


def test_a_check_sees_an_event_as_it_was_recorded() -> None:
    """A run in memory has the values of the bundle, and refuses what a bundle refuses."""
    plain, with_float = (
        replace(find(sim.meshes(VOTER, peers=1, config=config), lambda _: True), duration_ns=500_000_000)
        for config in ({}, {"float": True})
    )
    assert [line.event for line in sim.simulate(plain).trace.events] == [
        {"kind": "Committed", "votes": ["a"], "value": [0, 0]}
    ]
    with pytest.raises(EngineAbort, match="unwritable-event"):
        sim.simulate(with_float)
