"""A guided sweep varies the examples that reached rare event patterns."""

from hashlib import sha256
from statistics import median

import pytest
from hypothesis import given
from hypothesis import strategies as st

import simharness as sim
from simharness.contracts.records import EventRecord
from simharness.core.draw_log import LARGEST, DrawLog
from simharness.core.errors import InputError
from simharness.core.rng import Root
from simharness.properties.seeded_examples import SeededExamples
from simharness.properties.session_options import KINDS
from simharness.simulation import simulate
from simharness.sweep import guided_search
from simharness.sweep.event_patterns import count_patterns, event_patterns
from simharness.sweep.guided_search import Guide
from simharness.sweep.seed_run import row_of
from tests.cli.support import Terminal
from tests.documents import ROOT

ORDER = (2, 1, 2)
STAGES = ("one", "two", "three")


class Node:
    """The first peer breaks if the others restart in one particular order. It records how far the order was kept."""

    def __init__(self, context) -> None:
        ids = [peer.id for peer in context.peers]
        self.first, self.place, self.is_restarted = ids[0], ids.index(context.host_id), context.instance > 0
        self.heard: tuple[int, ...] = ()

    def start(self, now_ns):
        return [sim.Send(self.first, {"kind": "back", "place": self.place})] if self.place and self.is_restarted else []

    def recv(self, message, now_ns):
        if not isinstance(message, sim.App):
            return []
        self.heard += (message.message["place"],)
        if self.heard != ORDER[: len(self.heard)]:
            return []
        kind = "Broken" if self.heard == ORDER else "Reached"
        return [sim.RecordEvent({"kind": kind, "stage": STAGES[len(self.heard) - 1]})]


NODE = sim.JsonKind("tests.sweep.test_guided_search:NODE", Node)


class NeverBroken(sim.SimulationMachine):
    """No order of restarts breaks the first peer."""

    scenarios = sim.meshes(NODE, peers=3)
    faults = sim.swarm(sim.RESTART)
    assertions = (sim.EventCount(event_kind="Broken", max=0),)
    max_steps = 20


EXAMPLES = SeededExamples("never_broken", NeverBroken)
TARGET = "tests.sweep.test_guided_search::NeverBroken"


def test_patterns_of_a_run() -> None:
    """Words count; peers, data and events of the engine do not."""
    events = [
        ("a", {"kind": "Role", "now": "leader", "term": 2, "by": "b", "key": "x1"}),
        ("a", {"kind": "DropOnSend"}),
        ("b", {"kind": "Voted"}),
        ("a", {"kind": "Role", "now": "leader", "term": 1}),
    ]
    records = [EventRecord(at, at, host, "x", event) for at, (host, event) in enumerate(events)]
    assert event_patterns(records, ("a", "b")) == {
        "start, then Role leader": 0,
        "1 times Role leader": 0,
        "start, then Voted": 2,
        "1 times Voted": 2,
        "Role leader, then Role leader": 3,
        "Role leader: term fell": 3,
        "2 times Role leader": 3,
    }


def test_patterns_of_events_without_a_host() -> None:
    events = [{"event": "ended", "why": "lost", "at": 1}] * 3 + [{"event": "settled"}]
    assert count_patterns(events) == ["1 times ended lost", "2 times ended lost", "1 times settled"]


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(0, 99))), st.integers())
def test_kept_draws_repeat_an_example_and_stay_in_their_range(draws: list[tuple[int, int]], wrong: int) -> None:
    first = DrawLog()
    values = [first.unnamed(bound, drawn % bound) for bound, drawn in draws]
    again, edited = DrawLog(first.values), DrawLog(dict.fromkeys(first.values, wrong))
    assert [again.unnamed(bound, 0) for bound, _ in draws] == values
    assert all(0 <= edited.unnamed(bound, 0) < bound for bound, _ in draws)


def test_most_variants_have_the_largest_sizes() -> None:
    """Blind runs and other draws stay as chance gives them, if no pattern depends on them."""
    guide, logs = Guide(0, 400), []
    for example in guide:
        log, stream = DrawLog(example.kept), Root(example.seed).mutation(0)
        log.size("steps", 1_000, stream.below(1_000))
        log.named("colour", 1_000, stream.below(1_000))
        guide.learn(example.fields_for_guide(log, {"any": 0}))
        logs.append(log.values)
    assert DrawLog({"steps": LARGEST}).size("steps", 1_000, 3) == 999
    assert 240 < sum(draws["steps"] == 999 for draws in logs) < 320
    assert not any(draws["steps"] == 999 for draws in [*logs[:16], *logs[::8]])
    assert not any(draws["colour"] == 999 for draws in logs)


@pytest.mark.parametrize("seed", range(3))
def test_a_variant_repeats_the_kept_draws(seed: int) -> None:
    """Its records are the same until the first new draw, and its scenario file gives the digest of its row."""
    log = DrawLog()
    parent = EXAMPLES.example(seed, log)
    kept = dict(list(log.values.items())[: len(log.values) // 2])
    variant = EXAMPLES.example(99, DrawLog(kept))
    until_ns = parent.draws_ns[len(kept)]
    early = [[one for one in each.run[0].records if one.virtual_time_ns < until_ns] for each in (parent, variant)]
    assert early[0] == early[1]
    assert (variant.scenario.seed, variant.draws_ns[len(kept)]) == (parent.scenario.seed, until_ns)
    assert parent.scenario != variant.scenario
    assert row_of(EXAMPLES, 99, KINDS, kept)["events_sha256"] == simulate(variant.scenario, KINDS).digest


def staged(example) -> dict:
    """Return a row of a model in which six steps must each draw one of four values."""
    log, stream = DrawLog(example.kept), Root(example.seed).mutation(0)
    is_right = [log.unnamed(4, stream.below(4)) == 0 for _ in range(6)]
    return {
        "draws": log.values,
        "patterns": {f"stage {step}": step + 1 for step in range([*is_right, False].index(False))},
    }


def test_choices_do_not_depend_on_when_rows_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    """One worker returns each row at once. Many workers take all examples that the guide gives. The corpus gets full meanwhile."""
    monkeypatch.setattr(guided_search, "_MOST_RUNS", 64)
    one, many, singly, in_batches = Guide(0, 200), Guide(0, 200), [], []
    for example in one:
        singly.append(example)
        one.learn(staged(example))
    while batch := list(many):
        in_batches += batch
        for example in batch:
            many.learn(staged(example))
    assert singly == in_batches
    assert [example.seed for example in singly] == list(range(200))
    assert 80 < sum(bool(example.kept) for example in singly) < 170
    assert len(one._corpus._runs) < 64


def test_a_bug_behind_several_stages_is_found_sooner() -> None:
    """A blind sweep needs 4,096 runs on average."""

    def runs(first: int) -> int:
        guide = Guide(first, first + 4_096)
        for example in guide:
            row = staged(example)
            if "stage 5" in row["patterns"]:
                return example.seed - first
            guide.learn(row)
        return 4_096

    assert median(runs(first) for first in range(0, 50_000, 10_000)) < 410


@pytest.mark.slow
@pytest.mark.parametrize("workers", [("--jobs", "3"), ("--jobs", "2", "--dask")])
def test_rows_are_the_same_with_more_workers_and_after_a_stop(simharness: Terminal, workers: tuple[str, ...]) -> None:
    """A sweep without `--guided` refuses the file."""
    if "--dask" in workers:
        pytest.importorskip("distributed")
    sweep = ("sweep", TARGET, "--guided", "--seeds")
    simharness(*sweep, "0..30", "--jobs", "1", "--out", "whole")
    simharness(*sweep, "0..11", "--jobs", "1", "--out", "parts")
    simharness(*sweep, "0..30", "--out", "parts", *workers)
    whole, parts = (simharness.directory.joinpath(name).read_bytes() for name in ("whole", "parts"))
    assert (parts, parts.count(b"\n")) == (whole, 30)
    assert simharness("sweep", TARGET, "--seeds", "0..30", "--out", "whole").code == 2


@pytest.mark.slow
def test_the_failing_variant_is_written(simharness: Terminal) -> None:
    """Its file fails without the sweep."""
    first = simharness("sweep", TARGET, "--guided", "--seeds", "0..400", "--jobs", "1", "--json").json["first_failing"]
    said = simharness("run", first["replay"].split()[-1], "--json", "--out", "bundle")
    events = simharness.directory.joinpath("bundle", "events.ndjson").read_bytes()
    assert (said.code, sha256(events).hexdigest()) == (1, first["events_sha256"])


def test_a_scenario_file_cannot_be_guided(simharness: Terminal) -> None:
    """It has no steps to draw anew."""
    said = simharness("sweep", str(ROOT / "scenarios/parity/reference.toml"), "--guided", "--seeds", "0..5")
    assert (said.code, "a scenario file has fixed faults" in said.err) == (2, True)


def test_an_error_in_a_strategy_names_its_seed() -> None:
    broken = type("Broken", (NeverBroken,), {"step_ms": st.just(0).map(lambda zero: 1 // zero), "__doc__": "Broken."})
    with pytest.raises(InputError, match=r"(?s)seed 3.*ZeroDivisionError"):
        SeededExamples("broken", broken).example(3, DrawLog())
