"""Sessions that resume a consistency check. `tests/services/test_resume.py` covers the order."""

import shutil
from pathlib import Path

import pytest

from tests.stateful.running import project, run_pytest

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

_APP = """
import sqlite3
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

def sql(text, *values):
    with closing(sqlite3.connect("tickets.db", isolation_level=None)) as db:
        return db.execute(text, values).fetchone()

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        column = self.path[1:]
        ticket = dict(zip(("held", "closed", "urgent"), sql("SELECT held, closed, urgent FROM ticket")))
        {save}
        self.send_response(204)
        self.end_headers()

sql("CREATE TABLE IF NOT EXISTS ticket (id INTEGER PRIMARY KEY, held, closed, urgent)")
sql("INSERT OR IGNORE INTO ticket VALUES (1, 0, 0, 0)")
ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""
_SAVE_ALL = """sql("UPDATE ticket SET held = ?, closed = ?, urgent = ?", *(ticket | {column: 1}).values())"""
_SAVE_ONE = """sql(f"UPDATE ticket SET {column} = 1")"""
_TEST = """
from urllib.request import urlopen
import simharness as sim

@sim.test(sim.system(web=sim.service("python app.py", ready=8000)))
def test_tickets(world):
    with world.check_consistency(settle_seconds=1, faults=False):
        for column in ("held", "closed", "urgent"):
            urlopen(f"http://web:8000/{column}", data=b"").close()
"""
_INTERRUPT = """
from simharness.pytest_plugin.progress import TerminalObserver

def searching(self, name, max_examples, stats):
    if stats.counts.examples == 4:
        raise KeyboardInterrupt

TerminalObserver.searching = searching
"""
_SHORT = ("--sim-jobs=1", "--sim-examples=4")


def test_a_search_resumes_after_ctrl_c_and_can_be_repeated(tmp_path: Path) -> None:
    project(tmp_path, app=_APP.format(save=_SAVE_ALL), test_x=_TEST, conftest=_INTERRUPT)
    assert run_pytest(tmp_path, "--sim-jobs=1").returncode == pytest.ExitCode.INTERRUPTED
    tmp_path.joinpath("conftest.py").unlink()

    second = run_pytest(tmp_path, *_SHORT)
    assert "Lost update of ticket" in second.stdout, second.stdout
    (line,) = [line for line in second.stdout.splitlines() if line.startswith("simharness: --hypothesis-seed")]
    options = line.split()[1:]
    assert "--sim-resume" in options

    shutil.rmtree(tmp_path / ".simharness/known")
    assert "Lost update of ticket" in run_pytest(tmp_path, "--sim-jobs=1", *options).stdout

    # The record of the failure needs no history file to repeat its search.
    shutil.rmtree(tmp_path / ".simharness/history")
    project(tmp_path, app=_APP.format(save=_SAVE_ONE))
    fixed = run_pytest(tmp_path, *_SHORT)
    assert line in fixed.stdout, fixed.stdout
    assert "the known failure is forgotten" in fixed.stdout


def test_a_skipped_request_without_an_effect_is_still_inconclusive(tmp_path: Path) -> None:
    project(tmp_path, app=_APP.format(save=_SAVE_ONE), test_x=_TEST)
    assert run_pytest(tmp_path, *_SHORT).returncode == 0
    project(tmp_path, app=_APP.format(save=f"if column != 'urgent': {_SAVE_ONE}"))
    second = run_pytest(tmp_path, "--sim-jobs=1", "--sim-examples=3")
    assert "POST /urgent, which answered 204, never succeeded" in second.stdout, second.stdout
    assert second.returncode == 1


_COUNT = """sql(f"UPDATE ticket SET {column} = ?", ticket[column] + 1)"""
_COUNT_SAFELY = """sql(f"UPDATE ticket SET {column} = {column} + 1")"""
_EXAMPLES_AS_SECONDS = """
from simharness.pytest_plugin.progress import TerminalObserver

def stopwatch(self, seconds):
    return lambda: self._session.stats("test_tickets").counts.examples >= seconds

TerminalObserver.stopwatch = stopwatch
"""
_INTERRUPT_DIAGNOSIS = """
from simharness.consistency.findings import distinct_findings

def diagnose(failure, kinds):
    raise KeyboardInterrupt

distinct_findings.diagnose = diagnose
"""


def test_a_finding_fails_until_all_its_differences_are_fixed(tmp_path: Path) -> None:
    project(tmp_path, app=_APP.format(save=_COUNT), test_x=_TEST, conftest=_EXAMPLES_AS_SECONDS)
    first = run_pytest(tmp_path, "--sim-jobs=1", "--sim-seconds=3", "--hypothesis-seed=0")
    assert "ticket.closed" in first.stdout, first.stdout

    project(tmp_path, app=_APP.format(save=f"{_COUNT_SAFELY} if column == 'held' else {_COUNT}"))
    second = run_pytest(tmp_path, "--sim-jobs=1", "--sim-seconds=2")
    assert (second.returncode, "ticket.closed" in second.stdout) == (1, True), second.stdout


def test_a_trial_keeps_its_turn_if_ctrl_c_prevents_its_verdict(tmp_path: Path) -> None:
    save = f"""{_COUNT} if column == "held" else {_SAVE_ONE}"""
    project(tmp_path, app=_APP.format(save=save), test_x=_TEST, conftest=_INTERRUPT_DIAGNOSIS)
    assert run_pytest(tmp_path, "--sim-jobs=1").returncode == pytest.ExitCode.INTERRUPTED
    tmp_path.joinpath("conftest.py").unlink()
    second = run_pytest(tmp_path, "--sim-jobs=1", "--sim-examples=3")
    assert "Lost update of ticket" in second.stdout, second.stdout
