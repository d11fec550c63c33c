"""Each command that shows an Inconclusive verdict gives its reason and the next step."""

from pathlib import Path
from types import SimpleNamespace

import pytest

import simharness as sim
from simharness.cli.commands.watch_command import _run_scenario
from simharness.cli.verdict_output import VerdictDetails, print_verdicts
from simharness.simulator.scenario.assertions import Verdict
from tests.cli.support import IDLE, Terminal

NO_READ = '[[assertions]]\nkind = "linearizable"\n'
NO_CASE = '[[assertions]]\nkind = "tests.cli.test_inconclusive:judges_nothing"\n'
SAVED_FAILURE = "# reproduces: a lost write\n# expected: fail-until-fix\n# extends: none\n"


@sim.check
def judges_nothing(run):
    """Nothing is checked."""
    return sim.CheckResult(0, [])


@pytest.mark.parametrize(
    ("assertion", "note"),
    [
        (IDLE, "no message of the kind `Nothing` was sent. Check that name"),
        (NO_READ, "no read was answered, so nothing was tested. Read each key at the end"),
        (NO_CASE, "the check found no case to judge. More time may help"),
    ],
)
def test_run_eval_and_watch_print_the_note(simharness: Terminal, assertion: str, note: str) -> None:
    file = simharness.write("x.toml", assertion)
    assert note in simharness("run", file, "--out", "x").out
    assert note in simharness("eval", "x").out
    report = simharness("run", file, "--json").out.encode()
    assert note in _run_scenario(file, SimpleNamespace(run=lambda *_, **__: (3, report, ""))).message


def test_the_replay_of_a_saved_failure_asks_for_a_new_search(simharness: Terminal) -> None:
    file = Path(simharness.write("x.toml", NO_READ))
    assert "Run the test again" not in simharness("run", str(file)).out
    file.write_text(SAVED_FAILURE + file.read_text())
    assert "neither the bug nor its fix. Run the test again" in simharness("run", str(file)).out


def test_a_judgement_needs_a_next_step() -> None:
    with pytest.raises(ValueError, match="needs `next_step`"):
        sim.checks.Judgement("Inconclusive", "nothing was read")


@pytest.mark.parametrize(("outcome", "total"), [("Pass", "1 Pass"), ("Inconclusive", "1 Inconclusive, 1 Pass")])
def test_an_added_guard_is_printed_unless_it_passes(outcome, total, capsys) -> None:
    kinds = {"rules_hold": "Pass", "test_applies": outcome}
    print_verdicts(
        [Verdict(name="a", kind=kind, parameters={}, outcome=kinds[kind], evidence=()) for kind in kinds],
        VerdictDetails(),
    )
    assert capsys.readouterr().out.endswith(f"verdict      {total}\n")
