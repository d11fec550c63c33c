"""`run --debug PEER` opens a debugger in one program, on the terminal; the run stays the same."""

import subprocess
import sys

import pytest

from tests.documents import ROOT

SESSION = """
import os, pty, sys

pid, terminal = pty.fork()
if not pid:
    program = ["--program", "tests.processes.apps.waiting:forever", "--peers", "2", "--seconds", "4"]
    os.execv(sys.executable, [sys.executable, "-m", "simharness", "run", *program, "--out", sys.argv[1], *sys.argv[2:]])
said, answers = b"", [b"p [locals().get('count')]\\n", b"c\\n"]
while True:
    try:
        said += os.read(terminal, 4096)
    except OSError:
        break
    if said.endswith(b"(Pdb) ") and answers:
        os.write(terminal, answers.pop(0))
os.waitpid(pid, 0)
sys.stdout.buffer.write(said)
"""


@pytest.mark.slow
def test_a_debugger_opens_at_a_virtual_time(tmp_path_factory: pytest.TempPathFactory) -> None:
    place = tmp_path_factory.mktemp("run")
    runs = []
    for options in (["--debug", "n2", "--at", "2"], ["--debug", "n2"], []):
        command = [sys.executable, "-c", SESSION, str(place / "out"), *options]
        runs.append(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=True).stdout)
    later, at_start, plain = runs
    assert "[1]" in later
    assert "[None]" in at_start
    digests = {run.splitlines()[-1] for run in runs}
    assert digests == {plain.splitlines()[-1]}
    assert plain.splitlines()[-1].startswith("digest")
