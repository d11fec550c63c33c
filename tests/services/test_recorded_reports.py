"""A report comes from the recorded replies of the run that has failed."""

from functools import partial
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.executable.kind import ExecutableHost
from simharness.processes.tracer.shared.protocol import Boot
from simharness.report.artefacts import path_of, write_failure
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.determinism.process_comparison import _in_new_processes
from simharness.search.failures import Failure
from simharness.search.judge_run import judge_example, run_example
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.search.workers import _SpeculativeJob
from simharness.services.example_job import ExampleJob
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.support.run_context.recording import Recording, from_recording
from tests.processes.executable.support import scenario_of, shell, what_is_missing
from tests.services.apps import copied

pytestmark = pytest.mark.slow


@pytest.fixture
def starts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the peers that this process really starts."""
    if reason := what_is_missing((), ()):
        pytest.skip(reason)
    peers, send = [], ColdRun._send

    def noting(self, message):
        peers.extend([message.peer] if isinstance(message, Boot) else [])
        return send(self, message)

    monkeypatch.setattr(ColdRun, "_send", noting)
    return peers


def check_report(failure: Failure, directory: Path, starts: list[str]) -> None:
    session, folders = Session(Options(directory=str(directory))), []
    for recording in (failure.recording, None):
        starts.clear()
        assert write_failure(replace(failure, recording=recording), session)
        assert bool(starts) == (recording is None)
        folders.append({path: path.read_bytes() for path in path_of(failure, session).rglob("*") if path.is_file()})
    assert folders[0] == folders[1]


def test_reports_start_no_process_and_equal_those_of_cold_runs(tmp_path, starts, monkeypatch) -> None:
    """The failures are that of a worker, the shrunk one, and that of its file."""
    failures, run_here = list[Failure](), ExampleJob.__call__

    def with_faults_in_a_worker(job: ExampleJob, kinds):
        early = _SpeculativeJob(job, at_breakpoints=False, contexts=[], uses_snapshots=True, series=0)
        return _in_new_processes(early.answer, [0])[0].value if job.planned.faults else run_here(job, kinds)

    monkeypatch.setattr(ExampleJob, "__call__", with_faults_in_a_worker)
    with session_options.using(Options(seed=0)) as session:
        session.observer.failed = session.observer.shrunk = failures.append
        with pytest.raises(PropertyFailedError):
            copied.expects_no_lost_reply()
    found, shrunk = failures
    starts.clear()
    of_file = judge_example(run_example(shrunk.scenario, KINDS), KINDS, twice=False).failure
    assert starts.count("test") == 2  # the second run is real
    for failure in (found, shrunk, of_file):
        check_report(failure, tmp_path, starts)


def test_a_run_is_real_if_its_recording_does_not_fit(starts, monkeypatch: pytest.MonkeyPatch) -> None:
    recording = Recording()

    def is_real(script: str) -> bool:
        scenario = scenario_of({"a": shell(script)})
        cold = simulate(scenario)
        starts.clear()
        assert from_recording(recording, lambda: simulate(scenario, catch_abort=True)).digest == cold.digest
        return bool(starts)

    assert [is_real(f"echo {word}") for word in "aabb"] == [True, False, True, False]
    for length in range(len(recording.steps)):
        del recording.steps[length:]
        assert is_real("echo b")
    monkeypatch.setattr("simharness.processes.executable.recorded_run._MAX_BYTES", 0)
    assert [is_real("echo c"), is_real("echo c")] == [True, True]


def test_ctrl_c_during_a_replay_is_not_taken_for_a_wrong_recording(starts, monkeypatch):
    recording = Recording()
    run = partial(simulate, scenario_of({"a": shell("sleep 1; sleep 99"), "b": shell("sleep 99")}))
    from_recording(recording, run)
    starts.clear()
    replies = count()

    def after_reply(_self, _reply):
        if next(replies) == 2:
            raise KeyboardInterrupt

    monkeypatch.setattr(ExecutableHost, "_store_coverage", after_reply)
    with pytest.raises(KeyboardInterrupt):
        from_recording(recording, run)
    assert not starts
