"""Checks of SWIM, on runs that keep and break them; and what a failing property tells its reader."""

from collections import Counter
from pathlib import Path

import pytest
from hypothesis import find
from msgspec.structs import replace

from simharness import SimulationMachine, meshes
from simharness.simulator.engine.records import ENGINE_EVENTS, EventRecord
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import in_bundle_order, simulate
from simharness.simulator.scenario.checks import MARK, Event, Trace
from simharness.simulator.scenario_files.loader import load
from simharness.stateful.seeded_examples import SeededExamples, property_named
from simharness.strategies import relayed
from simharness.support.errors import InputError
from simharness.systems.swim import checks
from simharness.systems.swim.strategies import swim_cluster
from tests.stateful.running import REPO, explore, run_pytest

MS = 1_000_000
CHECKS = [name for name, value in vars(checks).items() if hasattr(value, MARK)]


@pytest.fixture(scope="module")
def calm():
    """Three peers, nothing happens: scenario and records."""
    scenario = swim_cluster({"peers": 3, "latency_ms": 20}, duration_ms=5_000)
    return scenario, simulate(scenario, KINDS).records


def outcome(name: str, scenario, records) -> str:
    events = in_bundle_order(records).events
    lines = [Event(n, e.virtual_time_ns, e.host_id, e.event["kind"], e.event) for n, e in enumerate(events)]
    judged, broken = getattr(checks, name)(Trace(scenario, lines))
    return "Fail" if broken else "Pass" if judged else "Inconclusive"


def without(records, kind: str, nth: int):
    """Drop the nth event of a kind."""
    places = [place for place, record in enumerate(records) if getattr(record, "event", {}).get("kind") == kind]
    return [record for place, record in enumerate(records) if place != places[nth]]


def with_event(records, at_ms: int, host: str, **event):
    """Add an event behind everything of its instant."""
    return [*records, EventRecord(at_ms * MS, 10**9 + at_ms, host, "swim", event)]


@pytest.mark.parametrize("name", [name for name in CHECKS if name != "healthy_cluster"])
def test_nothing_to_judge_is_inconclusive(name: str, calm) -> None:
    """A check that found nothing to judge does not pass."""
    assert outcome(name, *calm) == "Inconclusive"


def test_healthy_cluster(calm) -> None:
    """A missing Ack, a probe less, a transition or a bump each break it; a probe still open at the end does not."""
    scenario, records = calm
    assert outcome("healthy_cluster", scenario, records) == "Pass"
    assert outcome("healthy_cluster", scenario, without(records, "SwimProbeAcked", 3)) == "Fail"
    assert outcome("healthy_cluster", scenario, without(records, "SwimProbeSent", 3)) == "Fail"
    bump = {
        "kind": "SwimIncarnationBumped",
        "from": 0,
        "to": 1,
        "claim_state": "Suspect",
        "claim_incarnation": 0,
        "claimed_by": "b",
    }
    assert outcome("healthy_cluster", scenario, with_event(records, 4_000, "a", **bump)) == "Fail"
    late = {"kind": "SwimProbeSent", "target": "b", "sequence": 99, "probe_kind": "direct"}
    assert outcome("healthy_cluster", scenario, with_event(records, 4_900, "a", **late)) == "Pass"
    assert outcome("healthy_cluster", scenario, with_event(records, 4_000, "a", **late)) == "Fail"
    longer = replace(scenario, duration_ns=50_000 * MS)
    assert outcome("healthy_cluster", longer, records) == "Fail"  # too few probes for so long a run


def transition(before: str, after: str, reason: str) -> dict:
    return {"kind": "SwimTransition", "peer": "b", "from": before, "to": after, "reason": reason}


def probe(kind: str, sequence: int, target: str = "b", probe_kind: str = "direct") -> dict:
    return {"kind": f"SwimProbe{kind}", "target": target, "sequence": sequence, "probe_kind": probe_kind}


@pytest.mark.parametrize("name", registry.names("properties"))
def test_every_property_makes_a_claim(name: str) -> None:
    """A written claim, something that judges, and a budget."""
    machine = property_named(name)
    assert len((machine.__doc__ or "").split()) > 25
    assert machine.assertions
    assert machine.max_examples > 0


@pytest.mark.parametrize("name", [name for name in registry.names("properties") if name != "gossip_flap"])
@pytest.mark.slow
@pytest.mark.nightly
def test_properties_conclude(name: str) -> None:
    """A handful of examples of each: all Pass but for a tenth that says nothing."""
    machine = property_named(name)
    small = type(machine.__name__, (machine,), {"__doc__": machine.__doc__, "max_examples": 5})
    stats, failure = explore(small)
    assert failure is None
    assert stats.counts.examples >= 5
    found = Counter(stats.counts.outcomes)
    assert found["Fail"] == 0
    assert found["Inconclusive"] * 5 <= found.total()


@pytest.mark.slow
def test_the_deployed_profile_fails(tmp_path: Path) -> None:
    """With the deployed profile `gossip_flap` fails; the text alone replays it, by the file and by the search."""
    test = tmp_path / "test_flap.py"
    test.write_text(Path(registry.LIBRARY, "swim", "test_flap.py").read_text().partition("class GossipFlapRules")[0])
    tmp_path.joinpath("pytest.ini").write_text("[pytest]\n")
    done = run_pytest(tmp_path, "-v", "--sim-option=swim.profile=deployed", "--hypothesis-seed=1", "test_flap.py")
    assert done.returncode == 1, done.stdout
    lines = [
        line.lstrip("E ").removeprefix("scenario: ").removeprefix("replay:").strip()
        for line in done.stdout.splitlines()
    ]
    assert any(line.startswith("simharness run ") for line in lines), done.stdout
    assert any(line.startswith("pytest ") and "--hypothesis-seed=1" in line for line in lines)
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    scenario = load(file, KINDS).scenario
    assert len(scenario.peers) == 4  # the fewest that the space draws
    assert scenario.mutations == ()
    failed = [verdict.kind for verdict in simulate(scenario, KINDS).verdicts if verdict.outcome == "Fail"]
    assert failed == ["no_flap_while_probes_ok"]


def test_the_attributes_of_a_machine_are_documented() -> None:
    """docs/reference/properties.md has a row for each."""
    text = REPO.joinpath("docs/reference/properties.md").read_text("utf-8")
    named = [name for name in SimulationMachine.__annotations__ if name != "run" and name[0] != "_"]
    assert [name for name in named if f"| `{name}` |" not in text] == []
    assert [kind for kind in ENGINE_EVENTS if f"`{kind}`" not in text] == []


def test_strategies_take_the_kind_first() -> None:
    """As the document says: by place or by name; nothing else goes by place."""
    for strategy in (meshes, relayed):
        scenario = find(strategy("parity_stub", peers=2), lambda _: True)
        assert [peer.kind for peer in scenario.peers] == ["parity_stub"] * 2
    with pytest.raises(InputError, match="3 is not a host kind"):
        find(meshes(3), lambda _: True)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="positional"):
        find(meshes("echo", 3), lambda _: True)  # type: ignore[call-arg]


def test_gossip_flap_claims_what_the_design_says() -> None:
    """Four to six peers, 120 to 150 ms, no faults, twenty seconds, a bound of 15."""
    scenario = SeededExamples("flap", property_named("gossip_flap")).example(1).scenario
    assert 4 <= len(scenario.peers) <= 6
    assert 120 * MS <= scenario.default_link.latency_ns <= 150 * MS
    assert scenario.mutations == ()
    assert scenario.duration_ns == 20_000 * MS
    assert {assertion.max_value for assertion in scenario.assertions if hasattr(assertion, "max_value")} == {15}
    assert REPO.joinpath("properties", "swim", "test_flap.py").is_file()
