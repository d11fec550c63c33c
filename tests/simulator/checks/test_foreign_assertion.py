"""A user's subclass of `Assertion` works as a built-in one does."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import simharness as sim
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.checks.claims import claim_of
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.checks.post_run import evaluate
from simharness.simulator.plugins.registry import Kinds, assertion_class, assertion_table
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError, ScenarioError
from tests.documents import ROOT, block
from tests.stateful.running import project, run_pytest

CLAIMS = block("docs/reference/properties.md", "test", "assertion").text
LEASE = ROOT.joinpath("examples/lease/lease.py").read_text("utf-8").replace("= asked_ns + ", "= self.now_ns + ")
"""With a bug: a client counts its lease from the arrival of the grant."""
SCENARIO = """
name = "lease"
seed = 1
duration_ns = 5_000_000_000
default_link = { latency_ns = 5_000_000 }
peers = [{ id = "a", kind = "lease:SERVER" }, { id = "b", kind = "lease:CLIENT" }, { id = "c", kind = "lease:CLIENT" }]
meshes = [{}]
links = [{ from = "a", to = "b", latency_ns = 600_000_000 }]
[[assertions]]
kind = "claiming:NoOverlap"
peer = "c"
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The working directory, with the host and the assertion of the documentation."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    tmp_path.joinpath("lease.py").write_text(LEASE)
    tmp_path.joinpath("claiming.py").write_text(CLAIMS.replace("claims:", "claiming:"))
    tmp_path.joinpath("lease.toml").write_text(SCENARIO)
    yield tmp_path
    for module in ("lease", "claiming"):
        sys.modules.pop(module, None)


def test_it_is_decided_before_the_run_ends(folder: Path) -> None:
    """It fails at the event that breaks it, and its docstring is the claim."""
    run = sim.simulate(folder / "lease.toml")
    (verdict,) = run.verdicts
    assert claim_of(verdict) == "c never takes the lease while another peer holds it."
    evaluator = StreamingEvaluator(run.scenario)
    for record in run.records:
        if record.virtual_time_ns <= verdict.failed_at_ns:
            evaluator.observe(record)
    assert evaluator.newly_final() == (0,)
    assert verdict.failed_at_ns < run.scenario.duration_ns


def test_a_bundle_has_the_same_verdict(folder: Path) -> None:
    """The failing event is a field of the verdict, and no key of `verdicts.json`."""
    run_to_bundle(load("lease.toml", Kinds()), folder / "out", Kinds())
    (verdict,) = evaluate(Bundle(folder / "out"))
    assert (verdict,) == sim.simulate("lease.toml").verdicts
    assert verdict.failing == verdict.evidence[0]
    (written,) = json.loads(folder.joinpath("out", "verdicts.json").read_text())
    assert list(written) == ["name", "kind", "parameters", "outcome", "evidence"]


def test_a_bundle_brings_no_class(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A module in the bundle is not imported, not even to read the parameters."""
    out = folder / "out"
    run_to_bundle(load("lease.toml", Kinds()), out, Kinds())
    out.joinpath("brought.py").write_text(CLAIMS.replace("claims:", "brought:"))
    scenario = out / "scenario.toml"
    scenario.write_text(scenario.read_text().replace("claiming:", "brought:"))
    monkeypatch.chdir(out)
    with pytest.raises(InputError, match="a bundle brings no code"):
        evaluate(Bundle(out))
    assert "brought" not in sys.modules


@pytest.mark.parametrize(
    ("file", "old", "new", "rule"),
    [
        ("lease.toml", 'peer = "c"', 'peer = "x"', "undeclared peer"),
        ("lease.toml", 'peer = "c"', 'pear = "c"', "unknown field; write peer"),
        ("claiming.py", 'tag="claiming:NoOverlap"', 'tag="other"', "the tag of this assertion is"),
        ("claiming.py", "peer: str", "peer: float", "no TOML form for peer"),
        ("claiming.py", "peer: str", "peer: str | int", "no TOML form for peer"),
    ],
)
def test_mistakes_are_reported(folder: Path, file: str, old: str, new: str, rule: str) -> None:
    """The loader checks the parameters of a user's class, and the class itself."""
    path = folder / file
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(ScenarioError, match=rule):
        sim.load("lease.toml")


FAULTY_CHECKER = """
import sys
import simharness as sim

class Faulty(sim.extension.Checker):
    def subscriptions(self):
        return (sim.extension.Subscription("Acquired", "", "", self.on_event),)
    def on_event(self, at_ns, host, event, key):
        if self.outcome is None:
            {on_event}
    def on_end(self, end_ns, *, cut):
        {on_end}

class NoOverlap(sim.extension.Assertion, frozen=True, tag="claiming:NoOverlap"):
    peer: str
    def checker(self, scenario):
        return Faulty()
"""


@pytest.mark.parametrize(
    ("on_event", "on_end", "rule"),
    [
        ("raise RuntimeError('no')", "pass", r"raised RuntimeError: no \(claiming.py, line 10\)"),
        ("event['absent']", "pass", "raised KeyError"),
        ("pass", "sys.exit(0)", "raised SystemExit"),
        ("pass", "pass", "has no outcome at the end of the run"),
        ("self.conclude('fail')", "pass", "write Pass or Fail"),
        ("self.conclude('Inconclusive')", "pass", "inconclusive.reason, next_step"),
        ("self.conclude('Pass'); self.conclude('Pass')", "pass", "concluded twice"),
        ("self.violated(sim.extension.EvidenceRef(at_ns, '', 10**6))", "pass", "not a record of this run"),
        ("self.violated(sim.extension.EvidenceRef(at_ns, host, key))", "pass", "not a record of this run"),
        ("self.violated(key)", "pass", "not a record of this run"),
    ],
)
def test_a_faulty_checker_is_one_error(folder: Path, on_event: str, on_end: str, rule: str) -> None:
    """It names the checker: in memory, for a bundle, and during a run, where no host is blamed for it."""
    folder.joinpath("claiming.py").write_text(FAULTY_CHECKER.format(on_event=on_event, on_end=on_end))
    for head in ("", "early_terminate_on_all_assertions_resolved = true"):
        folder.joinpath("lease.toml").write_text(head + SCENARIO)
        with pytest.raises(InputError, match=f"(?s)Faulty.*{rule}"):
            _ = sim.simulate("lease.toml").verdicts
        with pytest.raises(InputError, match=f"(?s)Faulty.*{rule}"):
            run_to_bundle(load("lease.toml", Kinds()), folder / f"out{len(head)}", Kinds())


def test_a_property_refuses_a_class_that_no_file_can_name() -> None:
    """Its failure could be neither shrunk nor replayed."""

    class Nameless(sim.extension.Assertion, frozen=True):
        pass

    with pytest.raises(TypeError, match=r"no scenario file can name `assertions\[0\]`"):
        type("Property", (sim.SimulationMachine,), {"assertions": (Nameless(),)})


@pytest.mark.parametrize("name", assertion_table())
def test_a_registered_name_is_the_tag_of_its_class(name: str) -> None:
    """A scenario that is written and read again has the same assertions."""
    of = assertion_class(name)
    assert of is not None
    assert of.__struct_config__.tag == name


@pytest.mark.slow
def test_the_documented_assertion_finds_the_bug(tmp_path: Path) -> None:
    """Its template fails a property, which leaves a scenario file."""
    test = ROOT.joinpath("examples/lease/test_lease.py").read_text("utf-8").partition("    @invariant")[0]
    test = f"from claims import NoOverlap\n{test}    assertions = (NoOverlap.each_peer(),)\n"
    project(tmp_path, lease=LEASE, claims=CLAIMS, test_lease=test)
    done = run_pytest(tmp_path, "-q", "--hypothesis-seed=1")
    assert "never takes the lease while another peer holds it" in done.stdout
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    assert 'kind = "claims:NoOverlap"' in file.read_text()
