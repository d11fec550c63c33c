"""The exit of a worker is a failure, but that of a tool is an answer. `tests/starts/test_crashes.py` has other languages."""

import shlex
import sys
from pathlib import Path

import pytest

from simharness.simulator.scenario.faults.peers import ProcessExit
from tests.processes.executable.support import python, run, shell
from tests.processes.running import S

pytestmark = pytest.mark.slow
PYTHON = shlex.quote(sys.executable)
GO_PANIC = r"import os; os.write(2, b'panic: broken\n'); os._exit(2)"
RUST_PANIC = r"import os, time; os.write(2, b'thread \'w\' panicked at a.rs:1:2:\nbroken\n'); time.sleep(99)"


def forking(child: str, parent: str = "os.wait()", **config):
    code = f"import os, signal, sys, time\npid = os.fork()\nif not pid:\n    {child}\n{parent}\n"
    return python("-c", code, **config)


def with_child_process(body: str):
    code = f"import multiprocessing, sys\ndef work():\n    {body}\n"
    return python("-c", code + "multiprocessing.get_context('fork').Process(target=work).start()")


IN_OUTAGE = "try: raise ConnectionError\n    except OSError: "
RELAY = "sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))"
CASES = {
    "tools": (shell("false; grep -q x /dev/null; (exit 3); yes | head -1; missing; true"), []),
    "probe": (shell(f"{PYTHON} -c 'raise SystemExit(3)'; {PYTHON} -c 'import missing'; true"), []),
    "probe_ends_script": (shell(f"{PYTHON} -c 'import missing'; exit $?"), ["exit status 1"]),
    "no_program": (python("-c", "import subprocess\ntry: subprocess.run(['missing'])\nexcept OSError: pass"), []),
    "worker": (forking("os._exit(3)"), ["exit status 3"]),
    "declared": (forking("os._exit(3)", tolerate=[f"exit status 3 of {Path(sys.executable).name}"]), []),
    "other_program": (forking("os._exit(3)", tolerate=["exit status 3 of nginx"]), ["exit status 3"]),
    "passed_on": (forking("os._exit(3)", RELAY), ["exit status 3"]),
    "own_status": (forking("os._exit(3)", "os.wait(); sys.exit(4)"), ["exit status 3", "exit status 4"]),
    "kills_itself": (forking("os.kill(os.getpid(), 9)"), ["exit signal 9"]),
    "killed": (forking("time.sleep(5)", "time.sleep(1); os.kill(pid, 9); os.wait()"), []),
    "stopped": (
        forking(
            "signal.signal(15, lambda *_: os._exit(1)); time.sleep(5)", "time.sleep(1); os.kill(pid, 15); os.wait()"
        ),
        [],
    ),
    "outage": (forking(f"{IN_OUTAGE}sys.exit(3)"), []),
    "pool_exit": (with_child_process("sys.exit(3)"), ["exit status 3"]),
    "pool_outage": (with_child_process(f"{IN_OUTAGE}raise SystemExit(3)"), []),
    "pool_error": (with_child_process("1 / 0"), ["ZeroDivisionError at <command>:3"]),
    "script": (shell(f"echo 'raise SystemExit(3)' > w.py; {PYTHON} w.py; true"), ["exit status 3"]),
    "by_script": (
        shell(
            f"echo 'raise SystemExit(3)' > a.py; cp a.py b.py; {PYTHON} -u a.py; {PYTHON} -X utf8 b.py; true",
            tolerate=["exit status 3 of b.py"],
        ),
        ["exit status 3"],
    ),
    "shell_script": (shell("echo '(exit 4); false; missing; exit 3' > w.sh; sh w.sh; true"), ["exit status 3"]),
    "watchdog": (forking("signal.alarm(1); time.sleep(5)"), ["exit signal 14"]),
    "server": (
        shell(f"{PYTHON} -c 'import socket; socket.create_server((\"\", 80)); exit(3)'; true"),
        ["exit status 3"],
    ),
    "hidden_panic": (shell(f"{PYTHON} -S -c {shlex.quote(GO_PANIC)} 2>/dev/null; true"), ["exit status 2"]),
    "survived_panic": (python("-S", "-c", RUST_PANIC), ["panic"]),
}


def test_which_exits_fail() -> None:
    ran = run({name.replace("_", "-"): peer for name, (peer, _) in CASES.items()})
    found = {name: [event["signature"] for event in ran.of(name.replace("_", "-"), "ProgramFailed")] for name in CASES}
    assert found == {name: signatures for name, (_, signatures) in CASES.items()}


def test_a_parent_passes_on_the_cause_with_the_status() -> None:
    peers = {"a": forking(f"{IN_OUTAGE}sys.exit(3)", RELAY), "b": shell("sleep 100; exit $?")}
    peers["c"] = shell("sleep 100; exit 1")
    kills = tuple(ProcessExit(at_ns=S, peer=peer, only_child=True) for peer in "bc")
    ran = run(peers, mutations=kills)
    symptoms = [[event.get("symptom") for event in ran.of(peer, "ProgramFailed")] for peer in peers]
    assert symptoms == [["outage error"], ["lost child process"], [None]]
