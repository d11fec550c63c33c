"""`watch` keeps its tracer and its templates, but never a stale one, and leaves nothing behind."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from simharness.processes.executable.kept_tracer import KeptTracer
from simharness.processes.tracer.shared.input_recorder import InputRecorder, has_own_code_changed
from simharness.simulator.scenario_files.emit import emit
from tests.cli.support import command, environment
from tests.documents import ROOT
from tests.processes.executable.support import needs, python, scenario_of, shell

pytestmark = needs()


def _descendants(pid: int) -> list[int]:
    children = [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return [found for child in children for found in (child, *_descendants(child))]


def _is_running(pid: int) -> bool:
    with suppress(OSError):
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    return False


@pytest.mark.parametrize(
    ("change", "is_current"),
    [
        (lambda root: (root / "read.py").write_text("edited"), False),
        (lambda root: (root / "read.py").unlink(), False),
        (lambda root: (root / "missing.py").touch(), False),
        (lambda root: (root / "listed/new").mkdir(), False),
        (lambda root: ((root / "listed/file").unlink(), (root / "listed/file").mkdir()), False),
        (lambda root: (root / "listed/__pycache__").mkdir(), True),
        (lambda root: (root / "other.py").touch(), True),
    ],
)
def test_what_makes_a_template_stale(tmp_path: Path, change: Callable[[Path], object], *, is_current: bool) -> None:
    """Only what it has looked at counts, in the state of its first look."""
    (tmp_path / "read.py").touch()
    (tmp_path / "listed").mkdir()
    (tmp_path / "listed/file").touch()
    recorder = InputRecorder()
    recorder.listing_of(f"{tmp_path}/listed").unexplained += 1
    for name in ("", "/read.py", "/missing.py"):
        recorder.note_path(f"{tmp_path}{name}")
    change(tmp_path)
    recorder.note_path(f"{tmp_path}/read.py")
    assert recorder.is_current() == is_current


def test_a_tracer_notices_a_change_of_its_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An upgrade of the simulator needs a new tracer."""
    (file := tmp_path / "module.py").touch()
    own = SimpleNamespace(executable=sys.executable, modules={"module": SimpleNamespace(__file__=file)})
    monkeypatch.setattr("simharness.processes.tracer.shared.input_recorder.sys", own)
    assert has_own_code_changed(file.stat().st_ctime_ns - 1)
    assert not has_own_code_changed(file.stat().st_ctime_ns + 1)


@pytest.mark.slow
def test_a_template_stays_until_its_package_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An edit of the project keeps it. A killed tracer is replaced, and the events are the same."""
    for name in ("project", "site/library-1.dist-info"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}:{tmp_path}/site")
    library, app = tmp_path / "site/library.py", Path("app.py")
    library.write_text("WORD = 'old'")
    app.write_text("import library; print(library.WORD, 1)")
    Path("x.toml").write_text(emit(scenario_of({"a": python("-m", "app")})))
    with closing(KeptTracer()) as kept:

        def run() -> str:
            words = ("simharness", "run", "x.toml", "--out", f"{tmp_path}/out")
            child = kept.run_module(*words, scratch=str(tmp_path), wait=lambda: None)
            assert not child.stderr
            return (tmp_path / "out/events.ndjson").read_text()

        assert "old 1" in run()
        assert kept._tracer is not None
        templates = _descendants(pid := kept._tracer.process.pid)
        app.write_text("import library; print(library.WORD, 2)")
        assert "old 2" in run()
        assert any(map(_is_running, templates))
        library.write_text("WORD = 'new'")
        assert "new 2" in run()
        assert not any(map(_is_running, templates))
        warm = run()
        os.kill(pid, signal.SIGKILL)
        assert run() == warm
        assert kept._tracer.process.pid != pid


@pytest.mark.slow
@pytest.mark.parametrize("ending", [signal.SIGHUP, signal.SIGKILL])
def test_nothing_outlives_watch(tmp_path: Path, ending: int) -> None:
    """It ends in the middle of a run."""
    (scratch := tmp_path / "tmp").mkdir()
    peers = {"a": shell("touch /peer/began; while :; do sleep 1; done")}
    (tmp_path / "x.toml").write_text(emit(scenario_of(peers, seconds=10**6)))
    variables, give_up = environment() | {"TMPDIR": str(scratch)}, time.monotonic() + 120
    words = "env", "--default-signal=HUP", *command("watch", "x.toml")  # the tests may run under `nohup`
    with subprocess.Popen(words, cwd=tmp_path, env=variables) as watcher:
        try:
            while not any("began" in names for _, _, names in os.walk(scratch)):
                assert time.monotonic() < give_up
                time.sleep(0.1)
            processes: list[int] = []
            while not processes:
                with suppress(OSError):  # a `sleep` has just ended
                    processes = _descendants(watcher.pid)
        finally:
            watcher.send_signal(ending)
    while any(map(_is_running, processes)) or any(scratch.iterdir()):
        assert time.monotonic() < give_up
        time.sleep(0.1)
