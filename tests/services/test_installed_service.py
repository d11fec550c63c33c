"""An installed service may catch and log its own errors, but not those of an application that it runs."""

import sys
from types import ModuleType

import pytest

from simharness.processes.guest.logged_errors import _is_unhandled
from simharness.processes.shared import frames

SOURCES = {
    "client": "class Down(Exception): pass\ndef call(error): raise error",
    "application": "def call(error): raise error",
    "server": """
import client

def catch_all(function, error, log):
    try:
        function(error)
    except Exception as caught:
        return log(caught)

def by_name(function, error, log):
    try:
        function(error)
    except (client.Down, KeyError) as caught:
        return log(caught)
""",
}


@pytest.fixture
def packages(tmp_path, monkeypatch):
    site = tmp_path / "site-packages"
    site.mkdir()
    for name, source in SOURCES.items():
        path = site / f"{name}.py"
        path.write_text(source, "utf-8")
        monkeypatch.setitem(sys.modules, name, ModuleType(name))
        exec(compile(source, path, "exec"), vars(sys.modules[name]))  # noqa: S102  # our own source
    return sys.modules


@pytest.mark.parametrize(
    ("start", "handler", "source", "is_bug", "fails"),
    [
        ("script", "catch_all", "client", False, False),
        ("script", "catch_all", "client", True, True),
        ("script", "catch_all", "application", False, True),
        ("module", "catch_all", "client", False, False),
        ("module", "catch_all", "application", False, True),
        ("library", "catch_all", "client", False, True),
        ("library", "by_name", "client", False, False),
        ("library", "by_name", "client", True, True),
        ("library", "by_name", "application", False, True),
    ],
)
def test_which_logged_errors_fail(packages, monkeypatch, start, handler, source, is_bug, fails) -> None:
    catch = getattr(packages["server"], handler)
    if start == "script":
        main = ModuleType("__main__")
        vars(main).update(__file__=f"{frames.SCRIPTS_DIRECTORY}server", main=catch)
        monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.setattr(frames, "_entry_package", ["server" if start == "module" else ""])

    def log(error):
        stack = frames.lines_of(error)
        return _is_unhandled(error, stack, writer=stack[0])

    assert catch(packages[source].call, KeyError() if is_bug else packages["client"].Down(), log) is fails
