"""The terminal, the page and the JSON file show one result."""

import json
from argparse import Namespace
from pathlib import Path

import pytest

import simharness as sim
from simharness.cli.sweep_summary import Summary, _print_coverage, finish
from simharness.report.summary import details, totals, warnings
from simharness.search.coverage.counters import IGNORED
from simharness.search.coverage.goals import Goal, GoalKind
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.options import Options
from simharness.search.result import FailureRecord, ResultRecord, SearchResult
from simharness.sweep.target import SweepTarget, Totals
from tests.stateful.running import REPO, explore, project, record, run_pytest
from tests.stateful.toy import StreamKind

_CANNOT_CRASH = Goal(GoalKind.WARNING, "could not try a crash")
_GOLDEN = Path(__file__).with_name("results.json")
_VERDICTS = """
import simharness as sim

class Passes(sim.SimulationMachine):
    scenarios, max_examples, max_duration_ms = sim.meshes("echo", peers=2), 1, 100
    assertions = (sim.EventCount(event_kind="EchoReceived", min=0, max=1000),)

class Fails(Passes):
    assertions = (sim.EventCount(event_kind="EchoReceived", min=1000),)

class Vacuous(Passes):
    assertions = ()
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", pytest.param("2", marks=pytest.mark.nightly)])
def test_json_and_terminal_have_each_verdict(tmp_path: Path, workers: str) -> None:
    project(tmp_path, test_verdicts=_VERDICTS)
    done = run_pytest(tmp_path, "-q", "-rN", "-n", workers, "--sim-profile=fix", "--sim-json=out/results.json")
    (folder,) = tmp_path.glob(".simharness/failures/Fails-*")  # its hash depends on what Hypothesis has drawn
    golden = _GOLDEN.read_text().replace("Fails-fd39d6", folder.name)
    assert json.loads((tmp_path / "out/results.json").read_bytes()) == json.loads(golden)
    first, second = [
        line for line in done.stdout.partition("FAILURES")[2].splitlines() if line.startswith("simharness: ")
    ]
    assert first.startswith("simharness: 1 Pass, 1 Fail, 1 Inconclusive in 3 examples")
    assert second == "simharness: --hypothesis-seed=0 --sim-profile=fix"


@pytest.mark.slow
@pytest.mark.parametrize("path", ["test_verdicts.py", "test_verdicts.py/results.json"])
def test_a_bad_path_is_refused_before_any_search(tmp_path: Path, path: str) -> None:
    done = run_pytest(project(tmp_path, test_verdicts=_VERDICTS), "--sim-json", path)
    assert (done.returncode, done.stderr.startswith("ERROR: --sim-json: ")) == (pytest.ExitCode.USAGE_ERROR, True)
    assert (tmp_path / "test_verdicts.py").read_text() == _VERDICTS


def test_each_field_is_documented() -> None:
    section = (REPO / "docs/reference/pytest.md").read_text().partition("## JSON")[2].partition("\n## ")[0]
    fields = (*ResultRecord.__struct_fields__, *FailureRecord.__struct_fields__)
    assert [field for field in fields if f"`{field}`" not in section] == ["list_summary"]  # the file omits it


def test_a_search_has_its_verdict_without_pytest() -> None:
    class Vacuous(sim.SimulationMachine):
        scenarios, max_duration_ms, max_examples = sim.meshes(kind=StreamKind(), peers=2), 10, 1

    result, _ = explore(Vacuous)
    assert (SearchResult().verdict, result.verdict) == ("Unfinished", "Inconclusive")
    assert "there is no assertion" in record(result).untested[0]


def test_what_limits_a_pass_needs_no_verbose_option() -> None:
    result = SearchResult("pays")
    result.is_finished = True
    assert [*details([record(result)], Options(), is_verbose=False), *warnings([record(result)])] == []
    result.counters[f"{IGNORED}KeyError"] = 1
    result.goals[_CANNOT_CRASH] = False
    assert list(details([record(result)], Options(), is_verbose=False)) == ["pays: ignored 1 x KeyError"]
    (line,) = warnings([record(result)] * 2)
    assert line.startswith("pays: could not try a crash")


def test_a_sweep_warns_of_crashes_that_it_could_not_try(capsys: pytest.CaptureFixture[str]) -> None:
    row = {"seed": 0, "case": {}, "outcome": "Pass", "digest": "", "counters": {}, "goals": {str(_CANNOT_CRASH): False}}
    target, rows = SweepTarget("pays"), Totals([row])
    target.warnings = ["rules switched off: ALL"]
    swept = finish(target, rows, Comparison(), None)
    assert (swept.verdict, swept.warnings) == ("Pass", ["could not try a crash", *target.warnings])
    _print_coverage(Namespace(), target, Summary(swept, rows, Comparison(), None, 0, 0))
    assert capsys.readouterr().out == "warning      could not try a crash\n"  # the headline has the other


def test_examples_of_known_failures_are_counted_apart() -> None:
    result = SearchResult()
    result.is_finished, result.counts.examples, result.counts.known_examples = True, 7, 1
    assert totals([record(result)], Options())[0] == "1 Pass in 6 examples, plus 1 for known failures"
