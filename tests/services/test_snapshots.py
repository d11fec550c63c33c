"""Examples begin from a snapshot of their start, and cold runs confirm them."""

import pickle
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from simharness.consistency import serial_runs
from simharness.consistency.conductor import TrialConductor
from simharness.consistency.serial_runs import Prepared, SerialRuns
from simharness.processes.executable.tracer_process import TracerProcess
from simharness.processes.tracer.shared.protocol import Boot
from simharness.search import judge_run, session_options
from simharness.search.determinism import final_check, process_comparison
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.judge_run import judge_example, run_example
from simharness.search.options import CI, Options
from simharness.search.result import SearchResult
from simharness.services.fault_coverage import fault_coverage
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.support.errors import EngineAbort
from simharness.support.run_context.process_snapshots import (
    NO_SNAPSHOTS,
    ProcessSnapshotUse,
    drop_snapshots,
    using_snapshots,
)
from simharness.support.run_context.recording import Recording, using_recording
from tests.processes.executable.support import scenario_of as executables
from tests.processes.executable.support import shell, what_is_missing
from tests.services.apps import copied, prepared
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of


@pytest.fixture
def _tracer() -> None:
    if reason := what_is_missing((), ()):
        pytest.skip(reason)


@pytest.mark.slow
@pytest.mark.usefixtures("_tracer")
def test_a_search_starts_its_services_once_and_cold_runs_agree(monkeypatch: pytest.MonkeyPatch) -> None:
    starts, send = [], TracerProcess.exchange

    def noting(self, message):
        starts.extend([message.peer] if isinstance(message, Boot) and message.peer == "test" else [])
        return send(self, message)

    monkeypatch.setattr(TracerProcess, "exchange", noting)
    stats, failure = search_of(copied.counts_from_the_start, examples=5)
    assert (failure, stats.notes, stats.counts.examples, stats.reused_snapshots) == (None, [], 5, 4)
    assert stats.counters["process_exit"]
    assert (len(starts), stats.determinism.second_runs) == (2, 1)  # the snapshot, and the second run
    assert fault_coverage(stats.fault_list).start_lines()[0].startswith("4 of 5 examples began from a snapshot.")


@pytest.mark.slow
@pytest.mark.usefixtures("_tracer")
def test_ci_repeats_more_examples_and_dev_one_even_without_a_reuse(monkeypatch: pytest.MonkeyPatch) -> None:
    assert search_of(copied.counts_from_the_start, examples=2, profile=CI)[0].determinism.second_runs == 2
    monkeypatch.setattr("simharness.search.runner.missed_goals", lambda *_, **__: [])
    monkeypatch.setattr(judge_run, "_difference", lambda *_: "another event")
    stats, failure = search_of(copied.counts_from_the_start, examples=1)
    assert (stats.reused_snapshots, stats.determinism.second_runs, failure.kind) == (0, 1, "nondeterminism")


@pytest.mark.slow
@pytest.mark.usefixtures("_tracer")
@pytest.mark.parametrize(("comparison", "cold_runs"), [(Comparison(), 0), (Comparison(left_out="no result"), 1)])
def test_a_new_process_that_agrees_is_the_second_run(
    comparison: Comparison, cold_runs: int, tmp_path, monkeypatch: pytest.MonkeyPatch
) -> None:
    repeated = []
    monkeypatch.setattr(final_check, "compare_processes", lambda *_, **__: comparison)
    for module in (final_check, judge_run):
        monkeypatch.setattr(module, "check_cold", lambda example, *_: repeated.append(example))
    caller = session_options.Caller(root=tmp_path, key="key", fixtures=(), compares_processes=True)
    with session_options.using(Options(seed=0, examples=5)) as session:
        monkeypatch.setattr(session, "around_search", lambda _: nullcontext(caller))
        copied.counts_from_the_start()
        determinism = session.stats("counts_from_the_start").determinism
    assert (len(repeated), determinism.second_runs) == (cold_runs, 1)
    assert determinism.reference.snapshots.is_reused


def test_a_new_process_gets_the_serial_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = scenario_of(prepared.as_programs)
    recording = Recording()
    monkeypatch.setattr(serial_runs, "engine_for", lambda *_, **__: SimpleNamespace(run=lambda: None))
    with using_recording(recording):
        SerialRuns(scenario, KINDS, DEFAULT_LIMITS).observe(None, lambda: Prepared(TrialConductor()))

    def simulate_trial(loaded, *_, **__):
        SerialRuns(loaded, KINDS, DEFAULT_LIMITS).observe(None, lambda: pytest.fail("a serial run is repeated"))
        return SimpleNamespace(abort=None, verdicts=(), records=())

    def in_new_processes(function, seeds):
        return [pickle.loads(pickle.dumps(function))() for _ in seeds]  # noqa: S301  # our own data

    monkeypatch.setattr(process_comparison, "simulate", simulate_trial)
    monkeypatch.setattr(process_comparison, "_in_new_processes", in_new_processes)
    comparison = process_comparison.compare_processes(
        scenario, DEFAULT_LIMITS, has_failed=False, attachments=recording.attachments
    )
    assert comparison == Comparison()


@pytest.mark.slow
def test_a_second_new_process_starts_only_after_a_difference(monkeypatch: pytest.MonkeyPatch) -> None:
    known = simulate(scenario_of(prepared.as_programs))
    events = [*event_lines(known.records)]

    def compare(*results: list[bytes]) -> Comparison:
        left = [process_comparison._Run(lines, fails=False) for lines in results]
        monkeypatch.setattr(process_comparison, "_in_new_processes", lambda _, seeds: [left.pop(0) for _ in seeds])
        return process_comparison.compare_processes(known.scenario, DEFAULT_LIMITS, has_failed=False, known=known)

    assert compare(events) == Comparison()
    assert "different events" in compare(events[1:], events).lines[0]
    assert "events differed in this session" in compare(events[1:], events[1:]).left_out


@pytest.mark.slow
@pytest.mark.usefixtures("_tracer")
def test_runs_are_cold_with_the_option_and_with_real_files(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    def second_use(**config) -> ProcessSnapshotUse:
        for _ in range(2):
            with using_snapshots() as use:
                simulate(executables({"a": shell(f"echo >> {tmp_path}/log" if config else "true", **config)}))
        drop_snapshots()
        return use

    assert second_use().is_branched
    assert "`writable`" in second_use(writable=[str(tmp_path)]).not_copied
    assert (tmp_path / "log").read_text() == "\n\n"
    monkeypatch.setenv(NO_SNAPSHOTS, "1")
    assert second_use() == ProcessSnapshotUse()


@pytest.mark.slow
def test_a_second_cold_run_tells_a_wrong_copy_from_a_nondeterministic_system(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = scenario_of(prepared.as_programs)
    right = run_example(scenario, KINDS)._replace(snapshots=ProcessSnapshotUse(is_branched=True))
    cold, other = right.run, simulate(replace(scenario, seed=1))
    wrong = Run(scenario, other.records, other.termination)
    aborted = Run(scenario, [], cold.termination, EngineAbort(rule="snapshot-differs", detail=""))

    def failure_of(run: Run, *cold_runs: Run, twice: bool = True):
        left = list(cold_runs)
        monkeypatch.setattr(judge_run, "simulate", lambda *_, **__: left.pop(0))
        failure = judge_example(right._replace(run=run), KINDS, twice=twice).failure
        assert not left
        return failure

    assert failure_of(cold, cold) is None
    assert "--sim-no-snapshots" in " ".join(failure_of(wrong, cold, cold).evidence)
    assert failure_of(wrong, cold, other).kind == "nondeterminism"
    assert failure_of(aborted, cold, cold, twice=False).kind == "snapshot_differs"
    assert failure_of(aborted, aborted, twice=False).kind == "engine_abort"


def test_the_first_reuse_runs_twice_and_a_refusal_is_named_once() -> None:
    stats, refused, reused = (
        SearchResult(),
        ProcessSnapshotUse(not_copied="inotify"),
        ProcessSnapshotUse(is_reused=True),
    )
    assert [stats.add_snapshot_use(use) for use in (refused, reused, refused, reused)] == [False, True, False, False]
    assert ["inotify" in note for note in stats.notes] == [True]
