"""A rule has a place in the source, and an option switches it off."""

from pathlib import Path

import orjson
import pytest

import simharness as sim
from simharness.cli.main import main
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.scenario_files.emit import emit
from simharness.support.errors import InputError
from simharness.systems.swim.model import lockstep
from simharness.systems.swim.model.rules import Rules
from simharness.systems.swim.model.steps import Step
from simharness.systems.swim.strategies import with_model
from tests.documents import ROOT
from tests.stateful.running import project, run_pytest
from tests.systems.swim.model.test_lockstep import CLUSTER

OFF, OTHER = "PING_GETS_ONE_ACK", "GOSSIP_IS_READABLE"
WARNING = f"rules switched off: {OFF}"
_ACKS_TWICE = """
from functools import partial
import simharness as sim
from simharness.systems.swim import outbox
from simharness.systems.swim import properties
from simharness.systems.swim import strategies

once = outbox.Outbox.ack
outbox.Outbox.ack = lambda *args: once(*args) or once(*args)

class Twice(properties.SwimProperty):
    scenarios = sim.space(partial(strategies.swim_cluster, duration_ms=2_000), peers=[3], latency_ms=[10])
    max_examples = 2
"""


def test_the_location_is_the_statement() -> None:
    """The path is relative to the clone."""
    file, line = lockstep.RULES[OFF].location.split(":")
    assert ROOT.joinpath(file).read_text().splitlines()[int(line) - 1].startswith(f"    {OFF} = ")


def test_other_rules_of_the_group_stay_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also in the same step."""

    class Strict(Rules):
        def step(self, step: Step) -> None:
            for name in (OFF, OTHER):
                self.report(lockstep.RULES[name], "nothing", "a step")

    monkeypatch.setattr(lockstep, "GROUPS", (Strict,))
    note = str(sim.simulate(with_model(CLUSTER, {"rules_off": [OFF]})).verdicts[0].note)
    assert f"broke the rule {OTHER}" in note
    assert f"source:   {lockstep.RULES[OTHER].location}" in note
    for names in ([OFF, OTHER], ["ALL"]):
        assert sim.simulate(with_model(CLUSTER, {"rules_off": names})).verdicts[0].outcome == "Pass"


def test_a_misspelt_option_is_refused() -> None:
    """The error has the right name."""
    with pytest.raises(InputError, match=OFF):
        Overrides.parse(options=[f"swim.rule_off={OFF[:-1]}"])


@pytest.mark.parametrize("command", [["run"], ["run", "--json"], ["sweep", "--seeds=0..1", "--jobs=1"]])
def test_a_saved_file_says_what_is_off(
    command: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A misspelt name in it is refused."""
    monkeypatch.chdir(tmp_path)
    for name, code in ((OFF, 0), (OFF[:-1], 2)):
        Path(f"{name}.toml").write_text(emit(with_model(CLUSTER, {"rules_off": [name]})))
        assert main([*command, f"{name}.toml"]) == code
    assert WARNING in capsys.readouterr().out


@pytest.mark.slow
def test_a_session_says_so_and_keeps_the_known_failure(tmp_path: Path) -> None:
    """The option reaches a worker of pytest-xdist."""
    project(tmp_path, test_twice=_ACKS_TWICE)
    assert f"broke the rule {OFF}" in run_pytest(tmp_path, "-x", "--sim-shrink-seconds=0").stdout
    (known,) = tmp_path.glob(".simharness/known/*.json")
    before = known.read_bytes()
    done = run_pytest(tmp_path, "-n1", f"--sim-option=swim.rule_off={OFF}", "--sim-json=out.json")
    assert done.returncode == 0, done.stdout
    assert WARNING in done.stdout
    assert WARNING in orjson.loads(tmp_path.joinpath("out.json").read_bytes())["searches"][0]["warnings"]
    assert known.read_bytes() == before
