"""Coverage of the code of peers, in both runtimes."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from simharness.support.errors import UnavailableError
from tests.documents import ROOT
from tests.processes.executable.support import what_is_missing

NODE = """
import asyncio, os, threading, time
import ahead, omitted

def numbers():
    try:
        yield 1
        yield 2
    finally:
        print("closed")

async def task():
    for number in numbers():
        await asyncio.sleep(0)
        if number == 2:
            raise KeyError

def thread():
    try:
        asyncio.run(task())
    except KeyError:
        print([ahead.double(number) for number in range(2)])
    except OSError:
        print("never")

def main():
    time.sleep(0.2)
    worker = threading.Thread(target=thread)
    worker.start()
    worker.join()
    time.sleep(0.2); print("awake"); time.sleep(float(os.environ["SECONDS"]))
    print("not killed")

if __name__ == "__main__":
    main()
"""
AHEAD = """
def double(number):
    if number > 5:
        return 0
    return 2 * number
"""
RUN = """
import sys
from simharness.processes.faults.delays import Stall
from tests.processes.executable.support import python, run
config = {"entry": "node"} if sys.argv[1] == "program" else python("node.py")
stall = Stall(at_ns=10**8, peer="a", duration_ns=2 * 10**8, delay_ns=1000, prob_ppm=10**6)
ran = run({"a": config | {"preload": ["ahead"], "env": {"SECONDS": "1e6"}}}, mutations=(stall,))
assert not ran.failures() and ran.of("a", "ProgramStalled") and ran.printed()[-1] == "awake"
"""


def need(kind: str) -> None:
    """Skip the test if this machine cannot measure this kind."""
    pytest.importorskip("coverage")
    if kind != "program" and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)


def measure(directory: Path, *arguments: str, **env: str) -> tuple[dict[str, Any], str]:
    """Return what `coverage run` finds in each file, and its standard error."""
    env["PYTHONPATH"] = str(ROOT)
    tool = [sys.executable, "-m", "coverage"]
    done = subprocess.run(
        [*tool, "run", *arguments], cwd=directory, env=env, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    report = subprocess.check_output([*tool, "json", "-q", "-o", "-"], cwd=directory, env=env)
    return json.loads(report)["files"], done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["program", "executable"])
def test_a_killed_peer_has_the_coverage_of_a_real_process(kind: str, tmp_path: Path) -> None:
    """Lines and branches are those that `coverage` itself finds, also with stalls and a preloaded module."""
    need(kind)
    for name, text in {"node": NODE, "ahead": AHEAD, "omitted": "x = 1", "go": RUN}.items():
        tmp_path.joinpath(f"{name}.py").write_text(text)
    tmp_path.joinpath(".coveragerc").write_text(
        "[run]\nbranch = true\nrelative_files = true\nsource = .\nomit = omitted.py, go.py"
    )
    expected, _ = measure(tmp_path, "node.py", SECONDS="0")
    assert sorted(expected) == ["ahead.py", "node.py"]
    assert expected["node.py"]["missing_lines"] == [23, 24]
    found, errors = measure(tmp_path, "go.py", kind)
    assert not errors
    assert sorted(found) == sorted(expected)
    for name, file in found.items():
        killed = [32] if name == "node.py" else []
        assert file["missing_lines"] == expected[name]["missing_lines"] + killed
        assert file["executed_branches"] == expected[name]["executed_branches"]


WRITER = """import time
time.sleep(0.1)
name = "data"
open(name, "w").close()
print("never")
"""
RUN_WRITER = """
import sys
from simharness.simulator.scenario.faults.disks import DiskCrash
from tests.processes.executable.support import python, run
config = {"entry": "writer"} if sys.argv[1] == "program" else python("writer.py")
run({"a": config}, mutations=(DiskCrash(at_ns=0, peer="a", nth=1, duration_ns=10**15),))  # no restart
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["program", "executable"])
def test_a_power_cut_loses_no_line(kind: str, tmp_path: Path) -> None:
    """It ends the process in the middle of a turn."""
    need(kind)
    tmp_path.joinpath("writer.py").write_text(WRITER)
    tmp_path.joinpath("go.py").write_text(RUN_WRITER)
    found, _ = measure(tmp_path, "--source=writer", "go.py", kind)
    assert found["writer.py"]["executed_lines"] == [1, 2, 3, 4]


PARENT = """
import os, subprocess, sys, time
assert os.listdir() == ["app"]
if not os.fork():
    print("forked")
    os.kill(os.getpid(), 9)
os.wait()
subprocess.run([sys.executable, "app/child.py"], check=True)
for _ in range(2):
    subprocess.run([sys.executable, "-S", "-c", "pass"], check=True)
assert os.listdir() == ["app"]
print("done")
"""
RUN_PARENT = """
from tests.processes.executable.support import python, run
ran = run({"a": python("app/parent.py") | {"files": {"app": "code"}, "tolerate": ["exit signal 9"]}})
assert not ran.failures() and ran.printed() == ["forked", "child", "done"]
"""


@pytest.mark.slow
def test_children_and_copied_files_are_measured(tmp_path: Path) -> None:
    """Files on the disk count for their originals. A process that cannot be measured is named once, and fails no test."""
    need("executable")
    tmp_path.joinpath("code").mkdir()
    tmp_path.joinpath("code/parent.py").write_text(PARENT)
    tmp_path.joinpath("code/child.py").write_text("print('child')")
    tmp_path.joinpath("go.py").write_text(RUN_PARENT)
    found, errors = measure(tmp_path, "--source=code", "go.py", PYTHONWARNINGS="error::UserWarning")
    assert {name: file["missing_lines"] for name, file in found.items()} == {"code/child.py": [], "code/parent.py": []}
    (line,) = errors.splitlines()
    assert "coverage does not measure python" in line


SENSITIVE = """
import os, random, threading, time, typing, uuid

class Item:
    pass

def work(name):
    for number in range(20):
        with LOCK:
            print(name, str(number), threading.get_native_id())  # in an executable, `get_ident` is an address

LOCK = threading.Lock()

def main():
    print(uuid.uuid4(), random.random(), time.time_ns(), time.process_time_ns(), os.open(".", os.O_RDONLY))
    import sqlite3, tempfile, tomllib, xml.dom.minidom
    from importlib import metadata
    print(hash(typing.Optional[Item]), hash(Item()), os.path.basename(tempfile.mktemp()), sorted(os.environ))
    print(sqlite3.connect(":memory:").execute("select random()").fetchone())
    threads = [threading.Thread(target=work, args=[name]) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(hash(Item()), os.urandom(8), time.time_ns())

if __name__ == "__main__":
    main()
"""
PRINT_EVENTS = """
import os, sys
sys.path.insert(0, ".")
from simharness.processes.faults.delays import Stall
from tests.processes.executable.support import python, run
config = {"entry": "sensitive:main"} if sys.argv[1] == "program" else python("sensitive.py")
if sys.argv[1] == "cold executable":
    config = {"command": ["env", "python", os.path.abspath("sensitive.py")]}
stall = Stall(at_ns=0, peer="b", duration_ns=10**9, delay_ns=1000, prob_ppm=10**5)
ran = run(dict.fromkeys("ab", config | {"thread_order": "drawn"}), mutations=(stall,))
assert not ran.failures() and ran.of("b", "ProgramStalled") and len(ran.printed()) == 64
print(*ran.events, sep="\\n")
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["program", "executable", "cold executable"])
def test_measuring_changes_no_run(kind: str, tmp_path: Path) -> None:
    """Random bytes, hashes, clocks, the order of threads and stalls are the same."""
    need(kind)
    tmp_path.joinpath("sensitive.py").write_text(SENSITIVE)
    tmp_path.joinpath("go.py").write_text(PRINT_EVENTS)
    plain, measured = (
        subprocess.check_output(
            [sys.executable, *tool, "go.py", kind], cwd=tmp_path, env={"PYTHONPATH": str(ROOT)}, text=True
        ).splitlines()
        for tool in ((), ("-m", "coverage", "run", "--source=sensitive"))
    )
    if kind == "cold executable" and measured != plain:
        # Not a strict xfail: where a wait for the GIL times out depends on the system calls of the installed Python.
        threads_start = next(index for index, line in enumerate(plain) if re.search(r"'text': '[abc] 0 ", line))
        assert measured[:threads_start] == plain[:threads_start]
        pytest.xfail("under a trace function, CPython hands over the GIL at other instructions")
    assert measured == plain
