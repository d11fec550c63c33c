"""What a terminal shows while properties run."""

import io
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from _pytest._io import TerminalWriter
from hypothesis import find
from msgspec.structs import replace

from simharness import fault, meshes
from simharness.pytest_plugin import pace, status_line
from simharness.pytest_plugin.progress import TerminalObserver
from simharness.search.failure_paths import folder
from simharness.search.failures import Failure
from simharness.search.options import Options
from simharness.search.result import SearchResult
from simharness.search.session_options import Session


class Screen(io.StringIO):
    """A standard error stream that may be a terminal."""

    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        """Tell whether this is a terminal."""
        return self._is_terminal


@pytest.mark.slow
@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_is_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool) -> None:
    """A failure is written and named at once. A terminal also has a status line."""
    screen = Screen(is_terminal=is_terminal)
    monkeypatch.setattr(sys, "stderr", screen)
    session = Session(Options(seed=1, directory=str(tmp_path)))
    config: Any = SimpleNamespace(pluginmanager=SimpleNamespace(getplugin=lambda _: None))
    observer = TerminalObserver(config, session)
    stats = SearchResult()
    stats.counts.examples = 7
    stats.counters.update({"event:Voted": 5})
    scenario = find(meshes("echo", peers=2), lambda _: True)
    peer = scenario.peers[0].id
    crash = fault.PeerKill(at_ns=1, peer=peer), fault.PeerResurrect(at_ns=2, peer=peer, preserve_state=False)
    scenario = replace(scenario, mutations=crash)
    failure = Failure(property_name="p", kind="event_count", headline="it failed", scenario=scenario, test_id="t.py::T")

    observer.searching("p", 100, stats)
    observer.step("api is busy", in_each_run=False)
    observer.found(failure)
    place = tmp_path / folder(failure, session) / "scenario.toml"
    assert place.read_text("utf-8") == failure.toml()
    assert "view.html" not in place.with_name("report.md").read_text("utf-8")
    observer.failed(failure)
    assert not place.with_name("view.html").exists()
    observer.not_shrunk(failure)
    assert place.with_name("view.html").exists()
    observer.shrinking(failure, 10)

    text = screen.getvalue()
    assert f"failed (before shrinking): it failed\n  full report: {folder(failure, session)}/report.md\n" in text
    assert "replay:" not in text
    assert "Voted" not in text
    assert ("p: 7 of 100 examples; api is busy" in text) is is_terminal
    assert ("shrinking p: 2 peers, 1 fault," in text) is is_terminal


@pytest.mark.parametrize("is_terminal", [True, False])
def test_the_line_of_pytest_comes_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool) -> None:
    """Else the outcome of the test would follow the last status, in place of the name of the test."""
    screen, writer = Screen(is_terminal=is_terminal), TerminalWriter(io.StringIO())
    monkeypatch.setattr(sys, "stderr", screen)
    plugins = SimpleNamespace(getplugin={"terminalreporter": object()}.get)
    config: Any = SimpleNamespace(pluginmanager=plugins, get_terminal_writer=lambda: writer)
    observer = TerminalObserver(config, Session(Options(directory=str(tmp_path))))
    writer.write("collected 3 items\ntest_shop.py ..")
    observer.comparing("p")
    observer.end()
    assert screen.getvalue().rpartition("\r\x1b[K")[2] == ("test_shop.py .." if is_terminal else "")


def test_slow_first_examples_leave_the_estimate(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0]
    monkeypatch.setattr(pace, "real_seconds", lambda: now[0])
    stats = SearchResult()
    search_pace = pace.Pace(None, stats)
    for seconds in [20] * 10 + [1] * 10:
        now[0] += seconds
        stats.counts.examples += 1
        estimate = search_pace.describe_time_left(50, stats)
    assert estimate == "about 30 s left"


def worker_config(place: Path) -> Any:
    plugins = SimpleNamespace(getplugin=lambda _: None)
    return SimpleNamespace(pluginmanager=plugins, workerinput={}, option=SimpleNamespace(basetemp=place))


@pytest.mark.parametrize("workers", [0, 1, 4])
def test_a_log_gets_a_line_a_minute(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int) -> None:
    """That holds for any number of workers. Short searches print nothing, however many there are."""
    screen, now = Screen(is_terminal=False), [0]
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setattr(status_line, "real_seconds", lambda: now[0])
    configs = [worker_config(tmp_path / str(number)) for number in range(workers or 1)]
    if not workers:
        del configs[0].workerinput
    observers = [TerminalObserver(config, Session(Options(directory=str(tmp_path)))) for config in configs]
    for now[0] in range(150):
        for observer in observers:
            observer.begin(f"test_{now[0]}")
            observer.step("starting db", in_each_run=True)
            observer.end()
    assert screen.getvalue() == ""
    for now[0] in range(150, 300):
        for observer in observers:
            observer.step(f"at {now[0]} s", in_each_run=True)
    assert [line for line in screen.getvalue().splitlines() if line] == [
        "simharness: test_149: at 209 s",
        "simharness: test_149: at 269 s",
    ]


def test_a_worker_leaves_the_line_of_the_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It draws one row lower, and puts the cursor back."""
    screen = Screen(is_terminal=True)
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setattr(status_line, "real_seconds", iter(range(9)).__next__)
    line = status_line.StatusLine(worker_config(tmp_path / "0"))
    line.show("busy")
    line.clear()
    assert screen.getvalue().endswith("\x1b7\x1b[B\r\x1b[Kbusy\x1b8\x1b[J")
