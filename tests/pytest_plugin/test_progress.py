"""What a terminal shows while properties run."""

import io
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from _pytest._io import TerminalWriter
from hypothesis import find

from simharness import meshes
from simharness.model.progress import announce, listening
from simharness.pytest_plugin.progress import TerminalObserver
from simharness.search.failures import Failure, folder
from simharness.search.result import SearchResult
from simharness.search.session_options import Options, Session


class Screen(io.StringIO):
    """A standard error stream that may be a terminal."""

    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        """Tell whether this is a terminal."""
        return self._is_terminal


@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_is_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool) -> None:
    """A failure is written and named at once. A terminal also has a status line."""
    screen = Screen(is_terminal=is_terminal)
    monkeypatch.setattr(sys, "stderr", screen)
    session = Session(Options(seed=1, directory=str(tmp_path)))
    config: Any = SimpleNamespace(pluginmanager=SimpleNamespace(getplugin=lambda _: None))
    observer = TerminalObserver(config, session)
    stats = SearchResult()
    stats.examples, stats.virtual_ns = 7, 9_000_000_000
    stats.counters.update({"event:Voted": 5, "event:BecameLeader": 2, "event:CacheStateChange": 1, "partition": 1})
    scenario = find(meshes("echo", peers=2), lambda _: True)
    failure = Failure(property_name="p", kind="event_count", headline="it failed", scenario=scenario, test_id="t.py::T")

    observer.searching("p", 100, stats)
    observer.found(failure)
    place = tmp_path / folder(failure, session) / "scenario.toml"
    assert place.read_text("utf-8") == failure.toml()
    assert "view.html" not in place.with_name("report.md").read_text("utf-8")
    observer.failed(failure)
    assert place.with_name("view.html").exists()
    observer.shrinking(failure, 10)

    text = screen.getvalue()
    assert "failed (before shrinking): it failed\n  scenario: " in text
    assert f"/view.html\n  written: {folder(failure, session)}/\n" in text
    assert ("p: 7 of 100 examples, 9 s of virtual time; BecameLeader 2, Voted 5"[:79] in text) is is_terminal
    assert ("shrinking: 2 peers, 0 faults" in text) is is_terminal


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


def test_a_log_gets_a_line_after_a_fixed_amount_of_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Short searches and shrinks print nothing."""
    screen = Screen(is_terminal=False)
    monkeypatch.setattr(sys, "stderr", screen)
    config: Any = SimpleNamespace(pluginmanager=SimpleNamespace(getplugin=lambda _: None))
    observer, stats = TerminalObserver(config, Session(Options(directory=str(tmp_path)))), SearchResult()
    for stats.examples in range(250):
        stats.records = 9_000 * stats.examples
        observer.searching("p", 250, stats)
    scenario = find(meshes("echo", peers=2), lambda _: True)
    for percent in range(60):
        observer.shrinking(Failure(property_name="p", kind="event_count", headline="", scenario=scenario), percent)
    assert [line.removeprefix("simharness: ") for line in screen.getvalue().splitlines() if line] == [
        "p: 100 of 250 examples, 0 s of virtual time",
        "p: 200 of 250 examples, 0 s of virtual time",
        "shrinking p: 2 peers, 0 faults, 25% of the limit used",
        "shrinking p: 2 peers, 0 faults, 50% of the limit used",
    ]


def test_a_log_has_the_steps_of_programs_then_a_line_every_ten_seconds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    screen, now = Screen(is_terminal=False), [0]
    monkeypatch.setattr(sys, "stderr", screen)
    config: Any = SimpleNamespace(pluginmanager=SimpleNamespace(getplugin=lambda _: None))
    observer, stats = TerminalObserver(config, Session(Options(directory=str(tmp_path)))), SearchResult()
    monkeypatch.setattr(observer._clock, "get_time", lambda: now[0])
    observer.begin("p")
    with listening(observer.step):
        announce("setting up db")
        for stats.examples in range(1, 8):
            for _ in range(2):
                announce(f"starting {stats.examples} peers", in_each_run=True)
            observer.searching("p", 7, stats)
            now[0] += 3
    announce("not heard")
    assert screen.getvalue().split("\nsimharness: ")[1:] == [
        "p: setting up db",
        "p: starting 1 peers",
        "p: 1 of 7 examples, 0 s of virtual time",
        "p: 5 of 7 examples, 0 s of virtual time\n",
    ]
