"""A search finds a planted bug by the sites of a real RabbitMQ or MariaDB, and its report speaks their protocols."""

import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from simharness.extension import UnavailableError
from simharness.processes.shared.interactions import Site
from tests.documents import ROOT
from tests.processes.executable.support import what_is_missing

pytestmark = [pytest.mark.slow, pytest.mark.nightly]
PROJECT = ROOT / "tests/benchmarks/deployments/protocols"


def search(module, client, tmp_path) -> tuple[list[str], str]:
    """Return the sites of the faults of the failure, and the rows of its report."""
    if reason := what_is_missing((), (client,)):
        raise UnavailableError(reason)
    shutil.copytree(PROJECT, tmp_path, dirs_exist_ok=True)
    command = [sys.executable, "-m", "pytest", "-rs", "--hypothesis-seed=1", "--sim-jobs=1", "--sim-shrink-seconds=0"]
    done = subprocess.run([*command, "-v", module], cwd=tmp_path, capture_output=True, text=True, check=False)
    (tmp_path / "output.txt").write_text(done.stdout + done.stderr)
    if skipped := re.search(r"^SKIPPED .*", done.stdout, re.MULTILINE):  # the server is not installed
        raise UnavailableError(skipped[0])
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    triggers = [fault.get("after", {}) for fault in tomllib.loads(file.read_text())["mutations"]]
    sites = [str(Site(**after["site"]).listed) for after in triggers if "site" in after]
    return sites, re.sub(" +", " ", done.stdout.rpartition("what led to it:")[2])


def test_a_retry_of_a_commit_whose_reply_was_lost(tmp_path):
    sites, rows = search("test_commit_retry.py", "pymysql", tmp_path)
    assert any(site.startswith("test to db: COMMIT of ") for site in sites)
    assert "COMMIT -> OK (the injected reset loses the reply" in rows
    assert rows.count("UPDATE accounts SET balance = balance + 10 WHERE id = 1 -> OK, 1 row affected") >= 2
    assert "SELECT balance FROM accounts WHERE id = 1 -> 1 row (20)" in rows


def test_an_ack_before_the_work_is_done(tmp_path):
    sites, rows = search("test_early_ack.py", "pika", tmp_path)
    assert any(re.search(r"basic\.(deliver jobs|ack jobs|publish results)", site) for site in sites)
    assert "test to broker: basic.publish jobs job=1 -> confirmed" in rows
    assert "broker to worker: basic.deliver jobs #1 job=1" in rows
    assert "worker to broker: basic.ack jobs #1 job=1 -> sent" in rows
    assert "test to broker: basic.get results -> empty" in rows
