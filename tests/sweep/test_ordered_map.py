"""Processes that work for a command: order, errors that cross, and that none outlives the command, whatever ends it."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from threading import Event, Thread
from uuid import uuid4

import pytest

from simharness.support.errors import InputError, OperationalError, RefusedError
from simharness.support.worker_process import WorkerProcess
from simharness.sweep.ordered_map import ordered_map
from simharness.sweep.task import RunId
from tests.cli.support import HOLDS, Terminal, command, environment
from tests.marked_processes import MARK, PATIENCE_S, SIGNALS, marked, wait_until
from tests.optional_packages import needs_packages

SUPERVISOR = ("sweep", "supervisor", "--seeds", "0..90000", "--jobs", "2")
SWEEP = ("sweep", "x.toml", "--seeds", "0..10000000", "--jobs", "2")
TRAINING = ("sweep", "training", "--seeds", "0..90000", "--jobs", "2")
BUGS = ("bugs", "--bug", "SINGLE_CANCEL_SWEEP", "--bug", "VERIFIED_STOPPED_AS_EVIDENCE", "--jobs", "2")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="finds processes by /proc")


def slow_first(item: int) -> int:
    """The first takes longest."""
    time.sleep(0.2 if item == 0 else 0)
    return item * item


def refuses(item: int) -> int:
    raise InputError(file="x", field="y", rule=f"{item} is none")


def breaks(item: int) -> int:
    return 1 // item


def refuses_the_first_late(number: int) -> None:
    time.sleep(0 if number else 1)
    raise ValueError(number)


def kills_its_worker(_: object) -> None:
    os._exit(7)


def kills_itself(item: int) -> int:
    os.kill(os.getpid(), item)
    return item


@pytest.mark.slow
def test_answers_come_in_the_order_of_the_items() -> None:
    """Whoever is done first; with more processes than items too; nothing to do is nothing."""
    assert list(ordered_map(slow_first, iter(range(30)), 3)) == [item * item for item in range(30)]
    assert list(ordered_map(slow_first, iter([7]), 4)) == [49]
    assert list(ordered_map(slow_first, iter([]), 2)) == []


@pytest.mark.slow
def test_items_are_taken_as_they_are_wanted() -> None:
    """A stream without end is no reason to take it all."""
    taken: list[int] = []

    def endless() -> Iterator[int]:
        while True:
            taken.append(len(taken))
            yield taken[-1]

    answers = ordered_map(slow_first, endless(), 2)
    assert [next(answers) for _ in range(3)] == [0, 1, 4]
    answers.close()
    assert len(taken) <= 3 + 2 * 4


@pytest.mark.slow
def test_worker_errors_and_deaths_reach_the_caller() -> None:
    """A refusal with its rule, our own mistake as it is, a death from outside, and the wish to end of a whole group."""
    with pytest.raises(RefusedError, match="rule: 5 is none"):
        list(ordered_map(refuses, iter([5]), 2))
    with pytest.raises(ValueError, match="0"):
        list(ordered_map(refuses_the_first_late, iter([0, 1]), 2))
    with pytest.raises(ZeroDivisionError):
        list(ordered_map(breaks, iter([0]), 2))
    with pytest.raises(OperationalError, match="a worker process ended by itself, exit code -9"):
        list(ordered_map(kills_itself, iter([int(signal.SIGKILL)]), 2))
    with pytest.raises(OperationalError, match="in the run of seed 9, ring"):
        list(ordered_map(kills_its_worker, iter([RunId(9, {"strategy": "ring"})]), 2))
    with pytest.raises(KeyboardInterrupt):
        list(ordered_map(kills_itself, iter([int(signal.SIGTERM)]), 2))


def dies_unless_first(item: int) -> int:
    return slow_first(item) if item == 0 else os._exit(7)


@pytest.mark.slow
def test_the_results_before_a_lost_worker_are_yielded() -> None:
    results = ordered_map(dies_unless_first, iter(range(2)), 2)
    assert next(results) == 0
    with pytest.raises(OperationalError, match="in the run of 1"):
        next(results)


def test_ctrl_c_in_the_middle_of_a_reply_ends_the_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    interrupted: list[WorkerProcess] = []

    def answer(worker: WorkerProcess) -> bytes:
        interrupted.append(worker)
        raise KeyboardInterrupt

    monkeypatch.setattr(WorkerProcess, "answer", answer)
    with pytest.raises(KeyboardInterrupt):
        list(ordered_map(abs, iter([1]), 1))
    assert [worker.is_alive for worker in interrupted] == [False]


@on_linux
def test_a_signal_while_a_worker_starts(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    """Another thread receives the signal between the start of the process and its first input: it is killed and says nothing."""
    started: list[int] = []
    spawn = subprocess.Popen.__init__

    def interrupted(process: "subprocess.Popen[bytes]", *arguments: object, **options: object) -> None:
        spawn(process, *arguments, **options)
        started.append(process.pid)
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.05)  # until the other thread has received it

    monkeypatch.setattr(subprocess.Popen, "__init__", interrupted)
    done = Event()
    Thread(target=done.wait).start()
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            list(ordered_map(abs, iter([1]), 2))
        for pid in started:
            with pytest.raises(ChildProcessError):  # it has been waited for
                os.waitpid(pid, 0)
    finally:
        signal.signal(signal.SIGTERM, before)
        done.set()
    assert len(started) == 2  # the worker and its watchdog
    assert capfd.readouterr().err == ""


_HOST = """
import os, re, sys, time, warnings
import simharness as sim

class Host:
    def __init__(self, context): pass
    def recv(self, message, now_ns): return []
    def start(self, now_ns):
        {code}
        return []

KIND = sim.JsonKind("odd:KIND", Host)
"""
_SCENARIO = """
name = "odd"
seed = 0
duration_ns = 1_000
peers = [{ id = "a", kind = "odd:KIND" }]
assertions = [{ kind = "event_count", event_kind = "Wrong", max = 0 }]
"""
_FORKS = "os.fork() or time.sleep(99)"


def _sweep_of(code: str, directory: Path, mark: str, *before: str) -> "subprocess.Popen[bytes]":
    """Start a sweep on two workers of a host that runs this code. `before` is the command that runs the package."""
    directory.joinpath("odd.py").write_text(_HOST.format(code=code), "utf-8")
    directory.joinpath("odd.toml").write_text(_SCENARIO, "utf-8")
    words = [*(before or (sys.executable,)), "-m", "simharness", "sweep", "odd.toml", "--seeds", "0..8", "--jobs", "2"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(words, cwd=directory, env=environment() | {MARK: mark}, **pipes)


@pytest.mark.slow
@on_linux
@pytest.mark.parametrize(
    ("code", "before", "exit_code"),
    [
        (_FORKS, (), 0),
        (f"{_FORKS}; os.kill(os.getpid(), 9)", (), 2),
        ("warnings.warn('x', FutureWarning)", (sys.executable, "-W", "error::FutureWarning"), 4),
        ("assert sys.argv[1] == 'sweep'", (), 0),
        ("sys.stderr.write('x')", ("/bin/sh", "-c", 'exec "$@" 2>&-', "sh", sys.executable), 0),
        ("raise KeyboardInterrupt", (), 130),
    ],
)
def test_a_worker_behaves_like_its_command(tmp_path: Path, code: str, before: tuple[str, ...], exit_code: int) -> None:
    """It has the same options and arguments. The children of a host neither outlive it nor hide its end."""
    mark = uuid4().hex
    process = _sweep_of(code, tmp_path, mark, *before)
    assert b"Traceback" not in _ended(process, mark)
    assert process.returncode == exit_code


@pytest.mark.slow
@on_linux
def test_a_sweep_names_the_seed_whose_worker_died(tmp_path: Path) -> None:
    """Every seed kills its worker here, and the two workers begin with the first two."""
    mark = uuid4().hex
    printed = _ended(_sweep_of("os.kill(os.getpid(), 9)", tmp_path, mark), mark)
    assert re.search(b"exit code -9, in the run of seed [01]\n", printed)


@pytest.mark.slow
@on_linux
def test_a_file_of_the_project_hides_no_module_of_a_worker(tmp_path: Path) -> None:
    tmp_path.joinpath("signal.py").touch()
    mark = uuid4().hex
    process = _sweep_of("pass", tmp_path, mark, sys.executable, "-P")
    assert (_ended(process, mark), process.returncode) == (b"", 0)


@pytest.mark.slow
@on_linux
def test_a_worker_that_holds_the_interpreter_lock_ends_with_its_command(tmp_path: Path) -> None:
    mark = uuid4().hex
    process = _sweep_of("print('begun', flush=True); re.match('(a*)*b', 'a' * 99)", tmp_path, mark)
    assert process.stderr.readline().startswith(b"begun")
    process.kill()
    _ended(process, mark)


def _started(directory: Path, mark: str, argv: tuple[str, ...]) -> "subprocess.Popen[bytes]":
    """Start a command in a session of its own and return once it has two workers, each with a watchdog."""
    Terminal.write(Terminal(directory, None), "x.toml", HOLDS)  # type: ignore[arg-type]  # nothing is captured
    directory.joinpath("pyproject.toml").write_text('[project]\nname = "simharness"\n', "utf-8")
    process = subprocess.Popen(
        command(*argv),
        cwd=directory,
        env=environment() | {MARK: mark},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )
    assert wait_until(mark, 5, 5) == 5
    return process


def _ended(process: "subprocess.Popen[bytes]", mark: str) -> bytes:
    """Return what it said on standard error, once it and every process of it have ended."""
    try:
        _, err = process.communicate(timeout=PATIENCE_S)
        assert wait_until(mark, 0, 0) == 0
    finally:
        for leftover in marked(mark):
            os.kill(leftover, signal.SIGKILL)
        process.wait()
    return err


@on_linux
@pytest.mark.parametrize(
    ("number", "whole_group"),
    [(number, group) for group in (False, True) for number in SIGNALS if group is (number != signal.SIGKILL)],
)
@pytest.mark.slow
@needs_packages("systems/supervisor")
def test_no_worker_outlives_its_command(tmp_path: Path, number: signal.Signals, whole_group: bool) -> None:
    """Ctrl-C, SIGTERM and SIGHUP, to the command alone or to all of it, end it with 130; after SIGKILL its workers end too."""
    mark = uuid4().hex
    process = _started(tmp_path, mark, SUPERVISOR)
    time.sleep(0.3)  # what is asserted holds at any moment of it
    (os.killpg if whole_group else os.kill)(process.pid, number)
    err = _ended(process, mark)
    assert process.returncode == (-number if number is signal.SIGKILL else 130)
    assert number is signal.SIGKILL or err == b"interrupted\n"


@pytest.mark.slow
@on_linux
@pytest.mark.parametrize("argv", [SWEEP, pytest.param(TRAINING, marks=needs_packages("systems/training")), BUGS])
def test_every_pool_ends_with_its_command(tmp_path: Path, argv: tuple[str, ...]) -> None:
    """SIGTERM to each command that has workers, and at most what it had finished is left."""
    mark = uuid4().hex
    process = _started(tmp_path, mark, argv)
    process.terminate()
    assert _ended(process, mark) == b"interrupted\n"
    assert process.returncode == 130
    assert [path.name for path in tmp_path.rglob("*.partial")] == []


@pytest.mark.slow
@on_linux
@pytest.mark.parametrize("argv", [SWEEP, pytest.param(SUPERVISOR, marks=needs_packages("systems/supervisor"))])
def test_rows_that_are_finished_stay(tmp_path: Path, argv: tuple[str, ...]) -> None:
    """Ctrl-C ends a sweep in the middle; its file holds whole rows, from which the same line goes on."""
    mark = uuid4().hex
    process = _started(tmp_path, mark, (*argv, "--out", "rows.ndjson"))
    rows = tmp_path.joinpath("rows.ndjson")
    give_up = time.monotonic() + 5 * PATIENCE_S
    while time.monotonic() < give_up and (not rows.exists() or rows.read_bytes().count(b"\n") < 2):
        time.sleep(0.05)
    os.killpg(process.pid, signal.SIGINT)
    _ended(process, mark)
    data = rows.read_bytes()
    assert (process.returncode, data.count(b"\n") >= 2, data[-1:]) == (130, True, b"\n")
