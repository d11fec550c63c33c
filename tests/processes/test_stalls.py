"""Stalls stop threads and event loops in the middle of their code."""

from typing import Any

import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.processes.faults import timing
from simharness.processes.faults.delays import Stall
from simharness.processes.guest.stall_points import label_of
from simharness.processes.shared.frames import SourceLine
from simharness.search.faults.allowed import Faults
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import SeededExamples
from tests.processes.running import MS, S, run, run_scenario, scenario_of
from tests.stateful.running import explore

OFTEN = Stall(at_ns=0, peer="a", duration_ns=3 * S, delay_ns=250 * MS, prob_ppm=200_000)
INTEREST = "stalling.py in with_interest: def with_interest(amount):"


def machine(entry: str, *args: str, **attributes: Any) -> type[sim.SimulationMachine]:
    """Return the property that one program without a network raises no error."""
    config = {"entry": f"tests.processes.apps.stalling:{entry}", "args": list(args)}
    defaults = {
        "scenarios": sim.meshes("program", peers=1, config=config),
        "faults": sim.faults(sim.fault.Stall),
        "assertions": (sim.EventCount(event_kind="ProgramFailed", max=0),),
        "max_duration_ms": 2_000,
        "quiet_ms": 3_000,
    }
    return type("Works", (sim.SimulationMachine,), defaults | attributes)


@pytest.mark.parametrize("entry", ["lost_update", "lease", "timeout_after_the_result"])
def test_only_stalls_show_the_race(entry: str) -> None:
    """A thread stops between a read and a write, or after a check; a timeout ends together with a result."""
    assert run(f"stalling:{entry}").printed() == ["done"]
    (failure,) = run(f"stalling:{entry}", mutations=(OFTEN,)).failures()
    assert "AssertionError" in failure


@pytest.mark.parametrize(("way", "is_atomic"), [("type", False), ("partial", False), ("operator", True)])
def test_a_thread_stalls_after_any_call_of_c(way: str, *, is_atomic: bool) -> None:
    """CPython can switch threads after a call of a type or of a `partial`, but not after an operator."""
    ran = run("stalling:update_through_c", args=[way], mutations=(OFTEN,))
    assert (ran.printed() == ["40"]) == is_atomic
    assert not ran.failures()


@pytest.mark.parametrize("way", ["loop", "comprehension", "view", "view in C", "in C"])
def test_a_thread_stalls_inside_an_iteration(way: str) -> None:
    """CPython can switch threads when a loop repeats, and in a generator of the standard library."""
    failures = run("stalling:iterates_while_it_changes", args=[way], mutations=(OFTEN,)).failures()
    assert any("changed size" in failure for failure in failures) == (way != "in C")


@pytest.mark.parametrize("entry", ["lost_update", "atomic_operations", "shared_variable", "order_of_callbacks"])
def test_stalls_do_not_break_correct_code(entry: str) -> None:
    """Locks, the atomic operations of CPython, and the order of asyncio's callbacks all hold."""
    for seed in range(3):
        ran = run(f"stalling:{entry}", args=["locked"], mutations=(OFTEN,), seed=seed)
        assert (ran.failures(), ran.printed()) == ([], ["done"])
        assert ran.of("a", "ProgramStalled")


@pytest.mark.parametrize("entry", ["lost_update", "lease", "timeout_after_the_result"])
def test_single_stalls_repeat_drawn_ones(entry: str) -> None:
    """The events of stalls are enough to repeat the run, through a scenario file and in another process."""
    drawn = run(f"stalling:{entry}", mutations=(OFTEN,))
    singles = [
        Stall(at_ns=at_ns, peer="a", duration_ns=S, delay_ns=event["delay_ns"], line=event["line"], nth=event["nth"])
        for at_ns, _, event in drawn.events
        if event["kind"] == "ProgramStalled"
    ]
    scenario = scenario_of(f"stalling:{entry}", mutations=tuple(singles))
    assert run_scenario(loads(emit(scenario), Kinds())).events == drawn.events
    assert run(f"stalling:{entry}", mutations=(OFTEN,)).digest == drawn.digest


def test_a_single_stall_comes_once() -> None:
    """It names thread and line. A restarted program does not repeat it, but it has the drawn stalls that still last."""
    single = replace(OFTEN, prob_ppm=None, line=INTEREST, nth=2)
    restart = Restart(at_ns=S, peers=("a",), down_ns=MS)
    (event,) = run("stalling:lost_update", mutations=(single, restart)).of("a", "ProgramStalled")
    assert (event["line"], event["delay_ns"]) == (INTEREST, 250 * MS)
    assert event["thread"].startswith("thread ThreadPoolExecutor-0_")
    events = run("stalling:lost_update", mutations=(OFTEN, restart)).events
    assert S < max(at_ns for at_ns, _, event in events if event["kind"] == "ProgramStalled") < 3 * S


@pytest.mark.parametrize(("line", "outcome"), [(INTEREST, "Pass"), ("stalling.py in gone: pass", "Inconclusive")])
def test_a_stall_that_does_not_occur_is_no_pass(line: str, outcome: str) -> None:
    """The file of a race tests nothing once its line is gone."""
    single = replace(OFTEN, prob_ppm=None, line=line)
    verdicts = sim.simulate(scenario_of("stalling:lost_update", args=["locked"], mutations=(single,))).verdicts
    assert [(verdict.kind, verdict.outcome) for verdict in verdicts] == [
        ("event_count", "Pass"),
        ("stalls_occur", outcome),
    ]


@pytest.mark.parametrize("file", ["pool.py", "__init__.py"])
def test_a_line_has_one_name_wherever_it_is_installed(file: str, tmp_path) -> None:
    """Else a file that was shrunk with a package on PYTHONPATH misses its stall after `pip install`."""
    for place in ("project", "site-packages"):
        (path := tmp_path / place / "package" / file).parent.mkdir(parents=True)
        path.write_text("take()\n")
        assert label_of(SourceLine(str(path), 1, "get")) == f"{file} in get: take()"


@pytest.mark.slow
def test_excluded_code_has_no_points_but_its_callees_have() -> None:
    """So a test stalls, but not pytest and its plugins."""
    always = replace(OFTEN, at_ns=S // 2, delay_ns=1_000, prob_ppm=1_000_000)
    ran = run("excluded_code:main", mutations=(always,))
    places = {event["line"].partition(":")[0] for event in ran.of("a", "ProgramStalled")}
    assert not ran.failures()
    assert {place for place in places if ".py in " in place} == {
        f"excluded_code.py in {function}" for function in ("main", "_test", "_async_test")
    }


def test_threads_are_watched_only_during_the_fault() -> None:
    """So a run without stalls pays nothing."""
    never = replace(OFTEN, at_ns=S // 2, duration_ns=S, prob_ppm=0)
    assert run("stalling:profile_function", mutations=(never,)).printed() == ["False", "True", "False"]


@pytest.mark.slow
@pytest.mark.parametrize("args", [(), ("at once",)])
def test_a_property_shrinks_a_race_to_one_stall(args: tuple[str, ...]) -> None:
    """The report names its thread, file and line. That also holds for a program that does all its work at time 0."""
    _, error = explore(machine("lost_update", *args))
    assert error is not None
    assert len(error.failure.scenario.mutations) == 1
    (line,) = [line for line in str(error).splitlines() if " stalls for " in line]
    assert "a: thread ThreadPoolExecutor-0_" in line
    assert "at stalling.py:18 in with_interest" in line


@pytest.mark.slow
def test_faults_hit_one_program_while_it_works() -> None:
    """It works for 10 ms of 20 s, and its hang shows only after the end of the scenario."""
    plain = {"assertions": (), "max_duration_ms": None, "quiet_ms": 0, "max_examples": 40}
    _, error = explore(machine("hangs_after_a_pause", faults=sim.faults(sim.fault.PeerPause), **plain))
    assert error is not None
    assert "TimeoutError" in str(error)
    assert sim.simulate(error.failure.scenario).verdicts[0].outcome == "Fail"


@pytest.mark.slow
def test_an_example_without_rules_keeps_its_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    """No rule can add a stall later, so it must come from the start."""
    classes = (sim.fault.Stall, sim.fault.PeerPause)
    monkeypatch.setattr(timing, "_WHILE_WORKING", (True,))
    monkeypatch.setattr(Faults, "subsets", lambda allowed: st.just(allowed.kinds))
    examples = SeededExamples("test", machine("lost_update", "locked", faults=sim.faults(*classes)))
    for seed in range(10):
        assert any(isinstance(fault, Stall) for fault in examples.example(seed).scenario.mutations)


@pytest.mark.slow
def test_a_stall_counts_as_an_effect() -> None:
    """A correct program passes, and the file of each example gives the same events."""
    stats, error = explore(machine("lost_update", "locked", max_examples=8), twice=True)
    assert error is None
    assert stats.counters["stall"] > 0


@pytest.mark.parametrize(
    ("exclusive", "printed"),
    [(False, ["first 1", "second 1", "second 4"]), (True, ["second 0", "first 1", "second 4"])],
)
def test_an_exclusive_stall_does_not_begin_during_another(printed: list[str], *, exclusive: bool) -> None:
    """It waits for a later point on its line."""
    stalls = [
        Stall(at_ns=0, peer="a", duration_ns=10**10, delay_ns=10**9, line=line, exclusive=exclusive)
        for line in (f'stalling.py in {name}: str("{name}")' for name in ("first", "second"))
    ]
    assert run("stalling:two_sleepers", mutations=tuple(stalls)).printed() == printed
