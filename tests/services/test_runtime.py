"""The choice between programs and executables."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from simharness.services.runtime import Runtime, choose_runtime
from simharness.support.errors import UnavailableError
from tests.processes.executable.support import what_is_missing


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        root.joinpath(name).parent.mkdir(parents=True, exist_ok=True)
        root.joinpath(name).write_text(text)


def runtime_of(command: str, project: Path, *folders: Path, **settings: object) -> Runtime:
    config = {"command": command.split(), "python_path": [str(project), *map(str, folders)], **settings}
    return choose_runtime({"api": config}, (), project)


@pytest.mark.parametrize(
    ("command", "settings", "reason"),
    [
        ("/usr/bin/postgres -D data", {}, "api runs `postgres`, which is not a Python module or script"),
        ("python -O -m app", {}, "api runs `python -O`, which is not a Python module or script"),
        ("python -m app --workers=2", {}, "api starts processes with `--workers=2`"),
        ("python -m app", {"files": {}}, "api has the setting `files`"),
        ("python -m app", {}, "api imports subprocess in app.jobs, and subprocess starts processes"),
        ("python -m http.server app:main", {}, "api imports subprocess in app.jobs, and subprocess starts processes"),
    ],
)
def test_the_reason_names_the_peer_and_the_cause(command: str, settings: dict, reason: str, tmp_path: Path) -> None:
    """An import counts also after the code has changed its environment."""
    init = "import os\nos.environ['A'] = ''\nfrom . import jobs"
    write(tmp_path, {"pyproject.toml": "", "src/app/__init__.py": init, "src/app/jobs.py": "import subprocess"})
    assert runtime_of(command, tmp_path, **settings) == Runtime("executable", reason)


@pytest.mark.parametrize(
    ("folder", "marker"),
    [
        ("elsewhere", "elsewhere/README"),
        ("project/packages", "project/packages/library-1.dist-info/METADATA"),
        ("project/checkout/src", "project/checkout/pyproject.toml"),
    ],
)
def test_the_place_of_a_library_changes_nothing(
    folder: str, marker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be on a `.pth` path, or installed as editable. Only what it is known to need counts, if a command names it."""
    sources = {"library.py": "import subprocess", "server.py": "import zmq", "zmq.py": ""}
    write(tmp_path / folder, sources)
    write(tmp_path, {marker: "", "project/app.py": "import library"})
    monkeypatch.syspath_prepend(tmp_path / folder)
    folders = [tmp_path / "project", *([tmp_path / folder] if folder.startswith("project") else [])]
    kinds = [runtime_of(f"python -m {module}", *folders).kind for module in ("app", "library", "server")]
    assert kinds == ["program", "program", "executable"]


SERVICE = """
import json, sys, threading, time
def take(outer, inner):
    with outer:
        time.sleep(1)
        with inner:
            pass
if sys.argv[1] == "deadlock":
    locks = threading.Lock(), threading.Lock()
    for order in (locks, locks[::-1]):
        threading.Thread(target=take, args=order).start()
for _ in range(2):
    print(json.dumps({"kind": "Charged"}))
print("up")
time.sleep(1000)
"""
TESTS = """
import time
from hypothesis import Phase, settings
import simharness as sim

@settings(phases=[Phase.generate])
@sim.test(sim.system(app=sim.service("python app.py deadlock", ready="up")))
def test_deadlock(world):
    time.sleep(10)

@settings(phases=[Phase.generate])
@sim.test(sim.system(app=sim.service("python app.py charge", ready="up")))
def test_charged_once(world):
    assert len(world.events("Charged")) < 2, "charged twice"
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "runtime"),
    [("", "program, because each command"), ("import subprocess", "executable, because app imports subprocess in app")],
)
def test_an_import_changes_the_runtime_and_not_the_verdict(header: str, runtime: str, tmp_path: Path) -> None:
    """Each failure and the summary say which runtime it was."""
    if header and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    write(tmp_path, {"app.py": header + SERVICE, "test_app.py": TESTS})
    command = [sys.executable, "-m", "pytest", "-v", "--sim-examples=1"]
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    text = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False).stdout
    for part in (
        "2 failed",
        "deadlock: these wait for each other",
        "AssertionError: charged twice",
        f"\nruntime:  {runtime}",
    ):
        assert part in text
    assert text.count(f"\n  runtime: {runtime}") == 2
