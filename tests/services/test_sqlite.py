"""The statements of SQLite are interactions, and the tracer reads the committed changes of its files."""
# ruff: noqa: S608, S108  # fixed SQL, and paths of a guest

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.shared.interactions import INTERACTION, Interaction, interaction_of
from simharness.processes.shared.table_changes import TableChanges
from simharness.processes.tracer import sqlite_files
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.shared.protocol import HOME, AskSqlite, Image
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.variant_faults import faults_for, variants_at
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.run_context.process_snapshots import drop_snapshots, using_snapshots
from tests.processes.executable.support import needs
from tests.services.apps import sqlite_store
from tests.services.test_runs import scenario_of


def statements_in(run: sim.Run) -> list[Interaction]:
    visits = [interaction_of(event.event) for event in run.trace.of_kind(INTERACTION)]
    return [visit for visit in visits if visit and visit.site.type == "statement"]


def added_in(run: sim.Run) -> list[str]:
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
    return list(run.trace.of_kind("Added")[0].event["names"])


@pytest.mark.slow
@pytest.mark.parametrize("start", ["warm", "cold"])
@needs()
def test_statements_interleave_and_a_fault_comes_before_one(start: str) -> None:
    scenario = scenario_of(getattr(sqlite_store, start))
    with using_snapshots():
        run = sim.simulate(scenario)
    first, second, _ = added_in(run)
    visits = statements_in(run)
    assert [visit.connection for visit in visits[:15]] == [1] * 15
    assert len({visit.text for visit in visits[:5]}) > 1, "the threads overlap on their shared connection"
    own = [visit for visit in visits if visit.connection == 2]
    connects = [visit for visit in visits if visit.site.opens_connection]
    assert (len(connects), len(visits)) == (2, 15 + 2 * (1 + len(own)))
    assert [(visit.site.summary, visit.effect.can_write, visit.text) for visit in own] == [
        ("SELECT names", False, f"SELECT * FROM names WHERE name = '{first}'"),
        ("BEGIN", True, "BEGIN IMMEDIATE"),
        ("INSERT names", True, f"INSERT OR IGNORE INTO names VALUES (NULL, '{first}')"),
        ("COMMIT of INSERT names", True, "COMMIT"),
    ]
    block = run.trace.of_kind("FaultsBegan")[0].event
    assert variants_at(own[1], block, scenario) == [FaultVariant.HELD_BRIEFLY, FaultVariant.DIES_BEFORE]
    for variant, visit, nth, names in [
        (FaultVariant.HELD_BRIEFLY, own[1], 1, [second, first]),
        (FaultVariant.DIES_BEFORE, own[3], 2, [first]),
    ]:
        faulty = replace(scenario, triggered=faults_for(variant, visit, nth, block, scenario))
        with using_snapshots() as use:
            assert added_in(sim.simulate(read_resolved(emit(faulty)))) == [*names, "after"]
        assert use.is_reused
    drop_snapshots()


@pytest.fixture
def disk(tmp_path: Path) -> PeerDisk:
    disk = PeerDisk(tmp_path / "disk", Image(((HOME, ""),), ""))
    disk.restore()
    disk.clear_volatile()
    return disk


@pytest.mark.parametrize("journal", ["wal", "delete"])
def test_only_committed_changes_are_read(disk: PeerDisk, tmp_path: Path, journal: str) -> None:
    with closing(sqlite3.connect(disk.files / "peer/data")) as db:
        db.executescript(f"""
            PRAGMA journal_mode = {journal}; PRAGMA cache_size = 1; PRAGMA synchronous = OFF;
            CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, photo);
            CREATE TABLE admins (user INTEGER PRIMARY KEY REFERENCES USERS);
            CREATE TABLE "a b" (n INTEGER PRIMARY KEY, admin REFERENCES admins (user)) WITHOUT ROWID;
            CREATE VIRTUAL TABLE search USING fts5(body);
            CREATE TABLE log (line); INSERT INTO log VALUES ('same'), ('old');
        """)
        since = sqlite_files.read(disk, AskSqlite(0, None), tmp_path).copy
        idle = sqlite_files.read(disk, AskSqlite(0, since), tmp_path)
        assert not idle.changes
        assert idle.tables, "they tell this peer's tables from those of another"
        db.executescript("""
            INSERT INTO users VALUES (NULL, x'ff00'); INSERT INTO "a b" VALUES (7, NULL);
            INSERT INTO search VALUES ('word'); UPDATE log SET line = 'same';
            BEGIN; DELETE FROM users; INSERT INTO log VALUES (zeroblob(500000));
        """)
        with closing(sqlite3.connect(disk.volatile / "tmp/new")) as new:
            new.execute("CREATE TABLE log AS SELECT 1.5 AS line")
        assert sqlite_files.read(disk, AskSqlite(0, since), tmp_path).changes == {
            "users": TableChanges(added=[{"id": 1, "photo": "\\xff00"}], key=["id"], id_tables={"id": "users"}),
            "a b": TableChanges(added=[{"n": 7, "admin": None}], key=["n"], id_tables={"admin": "users"}),
            "search": TableChanges(added=[{"body": "word"}]),
            "data:log": TableChanges(removed=[{"line": "old"}], added=[{"line": "same"}]),
            "/tmp/new:log": TableChanges(added=[{"line": 1.5}]),
        }
    (disk.files / "peer/data").write_bytes(b"broken" * 200)
    assert sqlite_files.read(disk, AskSqlite(0, since), tmp_path).error == "data: file is not a database"


def test_a_file_that_is_copied_from_the_project_later_is_compared_with_its_original(
    disk: PeerDisk, tmp_path: Path
) -> None:
    (project := tmp_path / "project").mkdir()
    with closing(sqlite3.connect(project / "db")) as db:
        db.execute("CREATE TABLE log AS SELECT 'seed' AS line")
    since = sqlite_files.read(disk, AskSqlite(0, None, (), str(project)), tmp_path).copy
    with closing(sqlite3.connect(shutil.copytree(project, f"{disk.files}{PROJECT_CHANGES}") + "/db")) as db, db:
        db.execute("INSERT INTO log VALUES ('new')")
    reply = sqlite_files.read(disk, AskSqlite(0, since, (), str(project)), tmp_path)
    assert reply.changes == {"log": TableChanges(added=[{"line": "new"}])}
