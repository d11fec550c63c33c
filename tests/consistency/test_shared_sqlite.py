"""A consistency check refuses peers that need one SQLite file, because each peer has its own copy."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import simharness as sim
from simharness.support.errors import InputError, UnavailableError
from tests.processes.executable.support import what_is_missing
from tests.services.apps import sqlite_peers
from tests.stateful.running import run_pytest

TEST = """
from urllib.request import urlopen
import simharness as sim

def web(**options):
    return sim.service("python app.py serve", ready=80, **options)

def reader(name, delay_seconds=0):
    return sim.service(f"python app.py read {name} {delay_seconds}")

@sim.test(sim.system(%s, directory="."))
def test_post(world):
    with world.check_consistency(settle_seconds=5, faults=False):
        urlopen("http://web/", b"").close()
"""


def check(project: Path, services: str, journal: str = "delete") -> str:
    if reason := what_is_missing((), ()):
        raise UnavailableError(reason)
    for name in ("jobs.db", "countries.db"):
        with closing(sqlite3.connect(project / name)) as db:
            db.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE names (name)")
    shutil.copy(sqlite_peers.__file__, project / "app.py")
    project.joinpath("test_post.py").write_text(TEST % services)
    output = run_pytest(project, "--sim-jobs=1", "--sim-examples=4", "--hypothesis-seed=0").stdout
    return " ".join(output.split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("services", "peers"),
    [
        pytest.param("web=web(), worker=reader('jobs.db', delay_seconds=6)", "web and worker", id="late reader"),
        pytest.param("web=web(replicas=2)", "web-1 and web-2", id="replicas", marks=pytest.mark.nightly),
    ],
)
def test_peers_that_need_one_file_are_refused(tmp_path: Path, services: str, peers: str) -> None:
    output = check(tmp_path, services)
    assert f"{peers} use the SQLite file jobs.db" in output
    assert "1 failed" in output


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_a_private_file_and_a_file_that_is_only_read_are_allowed(tmp_path: Path, journal: str) -> None:
    assert "1 passed" in check(tmp_path, "web=web(replicas=2, private_sqlite='jobs.*')", journal)


@pytest.mark.parametrize("value", [True, [""], [1]])
def test_private_sqlite_takes_paths(value) -> None:
    with pytest.raises(InputError, match="private_sqlite"):
        sim.service("serve", private_sqlite=value)
