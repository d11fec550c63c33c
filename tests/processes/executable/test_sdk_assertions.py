"""The assertions that a program makes with an Antithesis SDK count, in both runtimes."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from simharness.processes.shared.sdk_output import SDK_VARIABLE
from simharness.simulator.scenario.faults.peers import ProcessSignal
from simharness.support.errors import InputError, OutsideError
from tests.documents import block, play
from tests.processes.executable.support import needs, python, run, shell
from tests.processes.running import Ran, S

pytestmark = needs(packages=("antithesis",))

PAGE = "docs/reference/service_tests.md"
IMPORTS = "import os, signal, time\nfrom antithesis.assertions import *\n"
VIOLATION = json.dumps(
    {"antithesis_assert": {"assert_type": "always", "message": "m", "hit": True, "must_hit": True, "condition": False}}
)
BANK = """
import sqlite3
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from antithesis.assertions import always

def execute(statement):
    return sqlite3.connect("bank.db", isolation_level=None).execute(statement).fetchone()

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        (before,) = execute("SELECT balance FROM account")
        (after,) = execute("UPDATE account SET balance = balance + 1 RETURNING balance")
        always({condition}, "the balance is as expected")
        self.send_response(204)
        self.end_headers()

execute("CREATE TABLE IF NOT EXISTS account AS SELECT 0 AS balance")
ThreadingHTTPServer(("", 80), Handler).serve_forever()
"""
TEST_OF_BANK = """
from urllib.request import urlopen
import simharness as sim

@sim.test(sim.system(bank=sim.service("python bank.py", ready=80)))
def test_deposit(world):
    with world.check_consistency(faults=False, settle_seconds=1):
        urlopen("http://bank/deposit", b"").close()
"""
JOURNAL = """
import pathlib, time
from antithesis.assertions import always

file = pathlib.Path("journal")
if file.exists():
    always(file.read_text() == "x" * 100, "the journal is intact")
else:
    file.write_text("x" * 100)
time.sleep(1000)
"""
TEST_OF_JOURNAL = """
import time
import simharness as sim

@sim.test(sim.system(store=sim.service("python journal.py")))
def test_corruption(world):
    time.sleep(1)
    world.inject(sim.fault.DiskCorruption(at_ns=0, peer="store", duration_ns=1))
    time.sleep(5)
"""


@pytest.fixture(params=["program", "executable"])
def run_script(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])

    def run_source(source: str, mutations: Any = (), **config: Any) -> Ran:
        tmp_path.joinpath("app.py").write_text(source)
        start = {"entry": "app"} if request.param == "program" else python("app.py")
        return run({"a": {**start, "python_path": [str(tmp_path)], **config}}, mutations=mutations)

    return run_source


def errors(ran: Ran) -> list[str]:
    return [event["error"] for event in ran.of("a", "ProgramFailed")]


def output_of(folder: Path, *words: str) -> str:
    done = subprocess.run([sys.executable, "-m", *words], cwd=folder, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.slow
def test_only_violations_fail_even_if_the_process_dies_at_once(run_script) -> None:
    ran = run_script(
        f"""{IMPORTS}
always(True, "holds")
sometimes(False, "rare")
reachable("start")
always_greater_than(1, 2, "order")
always_or_unreachable(False, "optional")
unreachable("dead code", {{"n": 1.5}})
os._exit(0)
"""
    )
    assert errors(ran) == [
        'always("order") is false: {"left": 1, "right": 2}',
        'always_or_unreachable("optional") is false',
        'unreachable("dead code") is reached: {"n": 1.5}',
    ]
    assert ran.failures()[0].startswith('  File "app.py", line 7, in <module>\n    always_greater_than(1, 2, "order")')


@pytest.mark.slow
def test_a_violation_during_the_shutdown(run_script) -> None:
    source = f"{IMPORTS}signal.signal(signal.SIGTERM, lambda *_: unreachable('stop') or os._exit(0))\ntime.sleep(99)"
    ran = run_script(source, mutations=(ProcessSignal(at_ns=5 * S, peer="a"),))
    assert errors(ran) == ['unreachable("stop") is reached']


@pytest.mark.slow
@pytest.mark.parametrize(
    "library",
    [
        f"{IMPORTS}always(False, 'm')",
        f"import os\nwith open(os.environ['{SDK_VARIABLE}'], 'w') as file:\n    print({VIOLATION!r}, file=file)",
    ],
    ids=["sdk", "by_hand"],
)
def test_a_template_does_not_swallow_the_violation_of_an_import(run_script, library: str) -> None:
    Path("library.py").write_text(library)
    assert errors(run_script("import library", preload=["library"])) == ['always("m") is false']


@pytest.mark.slow
def test_goals_include_calls_that_never_run(run_script) -> None:
    ran = run_script(f"{IMPORTS}sometimes(True, 'a')\nsometimes(False, 'b')\nif False:\n    reachable('c', {{}})")
    goals = ran.of("a", "ProgramGoal")
    assert {event["goal"] for event in goals} == {'sometimes("a")', 'sometimes("b")', 'reachable("c")'}
    assert [event["goal"] for event in goals if event["is_reached"]] == ['sometimes("a")']


def test_a_program_must_not_choose_another_file(run_script) -> None:
    with pytest.raises(InputError, match="the simulator sets this variable"):
        run_script("", env={SDK_VARIABLE: "sdk.jsonl"})
    (error,) = errors(run_script(f"import os\nos.environ['{SDK_VARIABLE}'] = 'sdk.jsonl'"))
    assert "its assertions are not checked" in error


def test_a_child_must_not_get_another_file() -> None:
    (error,) = errors(run({"a": shell(f"{SDK_VARIABLE}=sdk.jsonl /bin/true")}))
    assert "its assertions are not checked" in error


def test_children_may_truncate_the_file_and_split_their_records() -> None:
    """Go truncates the file, Rust writes the line break separately, and Java splits long records."""
    script = f"""
        exec > ${SDK_VARIABLE}
        printf %s '{VIOLATION[:30]}'
        sh -c 'printf %s "$0" > ${SDK_VARIABLE}' '{VIOLATION.replace('"m"', '"child"')}'
        echo '{VIOLATION[30:]}'
    """
    assert errors(run({"a": shell(script)})) == ['always("child") is false', 'always("m") is false']


@pytest.mark.slow
def test_a_writer_may_change_the_mode_and_never_flush() -> None:
    """The C++ SDK does both."""
    code = f"""
import ctypes, os
libc = ctypes.CDLL(None)
libc.fopen.restype = ctypes.c_void_p
file = ctypes.c_void_p(libc.fopen(os.environb[b"{SDK_VARIABLE}"], b"w"))
os.fchmod(libc.fileno(file), 0o644)
libc.fputs({VIOLATION.encode()!r} + b"\\n", file)
os._exit(0)
"""
    assert errors(run({"a": python("-c", code)})) == ['always("m") is false']


def test_a_catalog_entry_is_a_goal_and_an_unreadable_record_fails() -> None:
    entry = VIOLATION.replace('"hit": true', '"hit": false')
    ran = run({"a": shell(f"exec > ${SDK_VARIABLE}; echo '{entry}'; echo '{VIOLATION[:40]}'")})
    assert ran.of("a", "ProgramGoal") == [{"kind": "ProgramGoal", "goal": 'always("m")', "is_reached": False}]
    assert [event["signature"] for event in ran.of("a", "ProgramFailed")] == ["unreadable assertion"]


@pytest.mark.parametrize(("condition", "failures"), [("3", 0), ('"a\nb"', 0), ("[]", 1), ("null", 1)])
def test_a_condition_may_be_any_value_and_a_string_may_span_lines(condition: str, failures: int) -> None:
    record = VIOLATION.replace('"condition": false', f'"condition": {condition}') + "\n"
    code = f"import os; open(os.environ['{SDK_VARIABLE}'], 'w').write({record!r})"
    assert errors(run({"a": python("-c", code)})) == ['always("m") is false'] * failures


def test_a_violation_fails_the_setup() -> None:
    setup = [["sh", "-c", f"echo '{VIOLATION}' > ${SDK_VARIABLE}"]]
    with pytest.raises(OutsideError, match=r'always\("m"\) is false'):
        run({"a": shell("true", setup=setup)})


@pytest.mark.slow
def test_the_example_of_the_reference(tmp_path: Path) -> None:
    for name in ("shop.py", "test_shop.py"):
        tmp_path.joinpath(name).write_text(block(PAGE, "assertions", name).text)
    play(block(PAGE, "assertions", "run").text, tmp_path)
    (saved,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    assert 'is false: {"stock": -1}' in output_of(tmp_path, "simharness", "run", "--no-page", str(saved))


@pytest.mark.slow
def test_a_corruption_does_not_excuse_a_violation(tmp_path: Path) -> None:
    tmp_path.joinpath("journal.py").write_text(JOURNAL)
    tmp_path.joinpath("test_journal.py").write_text(TEST_OF_JOURNAL)
    assert 'always("the journal is intact") is false' in output_of(tmp_path, "pytest", "--sim-examples=1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "where"),
    [("after == before + 1", "replay:"), ("after < 2", "without any fault")],
    ids=["race", "serial"],
)
def test_a_violation_fails_a_consistency_check(tmp_path: Path, condition: str, where: str) -> None:
    tmp_path.joinpath("bank.py").write_text(BANK.format(condition=condition))
    tmp_path.joinpath("test_bank.py").write_text(TEST_OF_BANK)
    output = output_of(tmp_path, "pytest", "--sim-jobs=1", "--sim-accept", "--hypothesis-seed=1")
    assert "1 failed" in output, output
    assert 'always("the balance is as expected") is false' in output
    assert where in output
    assert not list(tmp_path.glob("*.accepted.toml"))
