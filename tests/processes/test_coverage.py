"""Coverage of the code of programs."""

import subprocess
import sys
from pathlib import Path

import pytest

from simharness.model.errors import UnavailableError
from tests.documents import ROOT
from tests.processes.traced.support import what_is_missing

NODE = """
import time

def main():
    time.sleep(1.5)
    print(str("awake"))
    time.sleep(100)
    print("never")
"""
RUN = """
import sys
sys.path.insert(0, ".")
from simharness.model.mutations import Stall
from tests.processes.running import run
stall = Stall(at_ns=0, peer="a", duration_ns=2 * 10**9, delay_ns=1000, prob_ppm=10**6)
ran = run("covered.node:main", peers=("a",), seconds=3, mutations=(stall,))
assert ran.printed() == ["awake"]
assert sum("awake" in event["line"] for event in ran.of("a", "ProgramStalled")) == 2
run("covered.node:main", peers=("b",), seconds=1)
"""


@pytest.mark.slow
def test_lines_that_programs_run_are_counted(tmp_path: Path) -> None:
    """`coverage run` also measures the peers, though they are killed at the end of the run. Stalls occur as without it."""
    pytest.importorskip("coverage")
    tmp_path.joinpath("covered").mkdir()
    tmp_path.joinpath("covered/__init__.py").touch()
    tmp_path.joinpath("covered/node.py").write_text(NODE.lstrip())
    tmp_path.joinpath("go.py").write_text(RUN)

    def coverage(*arguments: str) -> str:
        command = [sys.executable, "-m", "coverage", *arguments]
        environment = {"PYTHONPATH": str(ROOT)}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True).stdout

    coverage("run", "--source=covered", "go.py")
    assert len([*tmp_path.glob(".coverage.[ab].*")]) == 2
    coverage("combine")
    assert coverage("report", "--show-missing").splitlines()[3].split()[1:] == ["6", "1", "83%", "7"]


SENSITIVE = """
import os, random, threading, time, typing, uuid

class Item:
    pass

def work(name):
    for number in range(20):
        with LOCK:
            print(name, str(number), threading.get_ident())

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
import sys
sys.path.insert(0, ".")
from simharness.model.mutations import Stall
from tests.processes.traced.support import python, run
config = {"entry": "sensitive:main"} if sys.argv[1] == "program" else python("sensitive.py")
stall = Stall(at_ns=0, peer="b", duration_ns=10**9, delay_ns=1000, prob_ppm=10**5)
ran = run(dict.fromkeys("ab", config | {"thread_order": "drawn"}), mutations=(stall,))
assert not ran.failures() and ran.of("b", "ProgramStalled") and len(ran.printed()) == 64
print(*ran.events, sep="\\n")
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["program", "executable"])
def test_measuring_changes_no_run(kind: str, tmp_path: Path) -> None:
    """Random bytes, hashes, clocks, the order of threads and stalls are the same."""
    pytest.importorskip("coverage")
    if kind == "executable" and (reason := what_is_missing((), ())):
        raise UnavailableError(reason)
    tmp_path.joinpath("sensitive.py").write_text(SENSITIVE)
    tmp_path.joinpath("go.py").write_text(PRINT_EVENTS)
    plain, measured = (
        subprocess.check_output(
            [sys.executable, *tool, "go.py", kind], cwd=tmp_path, env={"PYTHONPATH": str(ROOT)}, text=True
        ).splitlines()
        for tool in ((), ("-m", "coverage", "run", "--source=sensitive"))
    )
    assert measured == plain
