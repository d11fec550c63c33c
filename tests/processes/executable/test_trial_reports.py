"""The reports of `world.check_consistency` for everyday SQL, on the applications in `tests/services/apps/desk`."""

import json
import shutil
from pathlib import Path

import pytest

from tests.processes.executable.support import needs
from tests.stateful.running import run_pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.nightly,
    needs("postgres", packages=("flask", "gunicorn", "httpx", "pg8000", "psycopg", "sqlalchemy")),
]
DESK = Path(__file__).parents[2] / "services" / "apps" / "desk"
BUGS = {
    "upsert": ("Lost update of basket.qty", "'mug', 2) ON CONFLICT (shopper, sku) DO UPDATE SET qty = EXCLUDED.qty"),
    "cte": ("Unexpected state of tickets in a race", "FROM oldest WHERE t.id = oldest.id RETURNING t.id"),
    "savepoint": ("Unexpected state of articles in a race", "ROLLBACK"),
    "advisory": ("Unexpected state of bookings in a race", "SELECT pg_advisory_unlock(7)"),
    "jsonb": ("Unexpected state of articles in a race", "SELECT meta -> 'watchers' FROM articles WHERE id = 1"),
    "trigger": ("Unexpected state of quotes in a race", "INSERT INTO quote_lines (part_of, price) VALUES (1, 12.5)"),
    "soft_delete": ("Unexpected state of tasks in a race", "SELECT projects.id, projects.name, projects.deleted_at"),
    "retry": ("Unexpected state of grants after a fault", "COMMIT -> the reply is lost"),
}
"""The title of each bug's report, and a piece of SQL that it must quote."""


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return Path(shutil.copytree(DESK, tmp_path_factory.mktemp("reports") / "desk"))


def search(desk: Path, test: str) -> tuple[dict, str]:
    options = ("--hypothesis-seed=1", "--sim-all-faults", "--sim-jobs=1", "--sim-json=../out.json")
    done = run_pytest(desk, f"cases.py::{test}", *options)
    (record,) = json.loads(desk.with_name("out.json").read_text())["searches"]
    return record, done.stdout


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_is_one_finding_that_shows_its_line_and_its_sql(desk: Path, name: str) -> None:
    title, quote = BUGS[name]
    record, screen = search(desk, f"test_{name}[bug]")
    (failure,) = record["failures"]
    assert failure["finding"]["cause"]["title"] == title
    assert ("usual fix:" in screen) == title.startswith("Lost update"), screen

    source_lines = desk.joinpath("app.py").read_text().splitlines()
    marked = [f" app.py:{number} " for number, line in enumerate(source_lines, 1) if "# FIX" in line]
    assert any(place in screen for place in marked), screen
    opening, _, _ = desk.joinpath(failure["folder"], "report.md").read_text().partition("what differs")
    assert quote in opening


@pytest.mark.parametrize("name", BUGS)
def test_a_twin_passes(desk: Path, name: str) -> None:
    record, screen = search(desk, f"test_{name}[twin]")
    assert (record["verdict"], "Ran all" in screen) == ("Pass", True), screen


def test_comments_do_not_change_a_report(desk: Path) -> None:
    reports = []
    for case in ("plain", "tagged"):
        (failure,) = search(desk, f"test_comments[{case}]")[0]["failures"]
        cause = failure["finding"]["cause"]
        reports.append((cause["title"], [(step["text"], step["line"]) for step in cause["steps"]]))
    plain, tagged = reports
    assert plain[0] == "Lost update of stock.n"
    assert tagged == plain
