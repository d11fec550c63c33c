"""A failing example is reported at once, then shrunk as a scenario file."""

from collections.abc import Callable

import pytest
from hypothesis import seed as with_seed
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness import SimulationMachine, fault, faults, meshes
from simharness.report.failure_text import PropertyFailedError
from simharness.search import judge, judge_run, session_options, shrinking
from simharness.search.draws._hypothesis import draw_from
from simharness.search.failure_paths import folder_name
from simharness.search.failures import Failure
from simharness.search.options import Options
from simharness.search.session_options import Observer
from simharness.simulator.checks.counts import EventCount
from tests.optional_packages import needs_packages
from tests.stateful.running import explore
from tests.stateful.toy import StreamKind


class Lossy(SimulationMachine):
    """A lost message leaves a gap."""

    scenarios = meshes(StreamKind(), peers=st.sampled_from((4, 4, 4, 4, 4, 2)))
    faults = faults(fault.LossBurst)
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 3_000
    max_steps = 20
    max_examples = 40


class Recording(Observer):
    """Stores every call, and presses Ctrl-C after some runs of the shrink."""

    def __init__(self, runs: int) -> None:
        self.runs = runs
        self.calls: list[tuple[str, Failure]] = []

    def failed(self, failure: Failure) -> None:
        """Store the call."""
        self.calls.append(("failed", failure))

    def shrinking(self, failure: Failure, percent: int) -> None:
        """Store the call."""
        assert 0 <= percent <= 100
        self.calls.append(("shrinking", failure))
        if len(self.calls) == self.runs:
            raise KeyboardInterrupt

    def shrunk(self, failure: Failure) -> None:
        """Store the call."""
        self.calls.append(("shrunk", failure))

    def stopwatch(self, seconds: int) -> Callable[[], bool]:
        """Let each call take a second."""
        return lambda: len(self.calls) >= seconds


def search(observer: Observer, shrink_seconds: int | None = None) -> None:
    """Run the property with an observer."""
    with session_options.using(Options(seed=0, shrink_seconds=shrink_seconds)) as own:
        own.observer = observer
        with_seed(0)(Lossy)
        Lossy.TestCase("runTest").runTest()


@pytest.mark.slow
def test_a_failure_is_reported_before_it_shrinks() -> None:
    """The observer gets the first failing example, then smaller ones. The last one is raised."""
    observer = Recording(runs=0)
    with pytest.raises(PropertyFailedError) as caught:
        search(observer)
    names = [name for name, _ in observer.calls]
    assert names == ["failed", *["shrinking"] * (len(names) - 2), "shrunk"]
    first, last = observer.calls[0][1].scenario, caught.value.failure.scenario
    assert len(last.mutations) + len(last.triggered) == 1
    assert len(last.peers) == 2 < len(first.peers)
    assert last.duration_ns <= first.duration_ns


@pytest.mark.slow
@pytest.mark.parametrize(("max_runs", "is_stopped"), [(5, True), (1_000, False)])
def test_shrinking_says_when_it_stops_at_its_limit(
    monkeypatch: pytest.MonkeyPatch, max_runs: int, is_stopped: bool
) -> None:
    monkeypatch.setattr(shrinking, "MAX_RUNS", max_runs)
    assert ("shrinking stopped early" in str(explore(Lossy)[1])) == is_stopped


def test_shrinking_stops_when_its_time_is_up() -> None:
    """The report says how to go on. Only the last step, which ends the run at its failure, comes after the limit."""
    observer = Recording(runs=0)
    with pytest.raises(PropertyFailedError, match=r"To continue: simharness shrink \S+\n.* --sim-shrink-seconds=10"):
        search(observer, shrink_seconds=5)
    assert 5 < len(observer.calls) <= 9


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "is_stopped"), [(60, True), (6_000_000, False)])
def test_a_longer_time_limit_allows_more_dispatches(
    monkeypatch: pytest.MonkeyPatch, seconds: int, is_stopped: bool
) -> None:
    monkeypatch.setattr(shrinking, "MAX_TOTAL_DISPATCHES", 20)
    with pytest.raises(PropertyFailedError) as raised:
        search(Recording(runs=0), shrink_seconds=seconds)
    assert ("shrinking stopped early" in str(raised.value)) == is_stopped


@needs_packages("processes")
def test_only_a_failure_of_processes_with_many_faults_gets_the_longer_time_limit() -> None:
    ((scenario, _),) = draw_from(sim.meshes("echo", peers=2), ())
    pauses = tuple(sim.fault.PeerPause(at_ns=at_ns, peer="a", duration_ns=1) for at_ns in range(4))
    in_process = replace(scenario, mutations=pauses)
    large = replace(in_process, peers=tuple(replace(peer, kind="program") for peer in scenario.peers))
    small = replace(large, mutations=pauses[1:])
    default = Options(shrink_seconds=60, large_shrink_seconds=600)
    assert [default.seconds_to_shrink(best) for best in (large, small, in_process)] == [600, 60, 60]
    assert Options(shrink_seconds=5).seconds_to_shrink(large) == 5


@pytest.mark.slow
def test_a_failure_is_reported_before_its_second_run_and_hypothesis_repeats_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observer = Recording(runs=0)

    def record(module: object, name: str) -> None:
        real = getattr(module, name)
        monkeypatch.setattr(
            module, name, lambda *args, **more: observer.calls.append((name, None)) or real(*args, **more)
        )

    record(judge, "judge_first_run")
    record(judge_run, "rerun_and_diff")
    with pytest.raises(PropertyFailedError) as caught:
        search(observer)
    names = [name for name, _ in observer.calls if name != "shrinking"]
    assert names[-4:] == ["judge_first_run", "failed", "rerun_and_diff", "shrunk"]
    assert names.count("judge_first_run") == caught.value.failure.discovery.examples


@pytest.mark.slow
def test_ctrl_c_keeps_the_smallest_scenario() -> None:
    """The observer gets the smallest scenario so far, with its own evidence, before the session ends."""
    observer = Recording(runs=12)
    with pytest.raises(KeyboardInterrupt):
        search(observer)
    (before, best), (last, kept) = observer.calls[-2:]
    assert (before, last) == ("shrinking", "shrunk")
    assert len(kept.scenario.mutations) <= len(best.scenario.mutations)
    assert kept.scenario != observer.calls[0][1].scenario
    assert (bool(kept.cited), kept.discovery.can_shrink_more) == (True, True)


def test_two_properties_of_one_test_have_two_folders() -> None:
    """The file of the second failure does not replace that of the first."""
    observer = Recording(runs=2)
    with pytest.raises(KeyboardInterrupt):
        search(observer)
    failure = observer.calls[0][1]
    fields = {name: getattr(failure, name) for name in failure.__struct_fields__} | {"test_id": "t.py::test"}
    names = {folder_name(Failure(**{**fields, "property_name": name})) for name in ("one", "two")}
    assert len(names) == 2
