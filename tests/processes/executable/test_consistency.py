"""`world.check_consistency` from end to end, on the application in `tests/consistency/bank`."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.executable.support import needs

pytestmark = pytest.mark.slow
BANK = Path(__file__).parents[2] / "consistency" / "bank"
LOST_UPDATE = "POST /lost_update twice: accounts.balance"


@pytest.fixture
def bank(tmp_path: Path) -> Path:
    return Path(shutil.copytree(BANK, tmp_path / "bank"))


def run(bank: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", *words], cwd=bank, capture_output=True, text=True, check=False)


def search(bank: Path, test: str, *options: str, module: str = "cases.py") -> tuple[dict, str]:
    shutil.rmtree(bank / ".simharness/known", ignore_errors=True)
    done = run(
        bank, "pytest", f"{module}::{test}", "--hypothesis-seed=0", "--sim-jobs=1", "--sim-json=../out.json", *options
    )
    (record,) = json.loads(bank.with_name("out.json").read_text())["searches"]
    return record, done.stdout


def at_night(*values):
    return pytest.param(*values, marks=pytest.mark.nightly)


def test_a_saved_file_fails_until_the_bug_is_fixed(bank: Path) -> None:
    (failure,) = search(bank, "test_sqlite[half_done]")[0]["failures"]
    source = bank.joinpath("bank.py").read_text()

    def replay(handler: str) -> int:
        bank.joinpath("bank.py").write_text(source.replace("class Handler", f"half_done = {handler}\nclass Handler"))
        return run(bank, "simharness", "run", "--no-page", f"{failure['folder']}/scenario.toml").returncode

    cases = bank / "cases.py"
    cases.write_text(cases.read_text().replace("  post(handler)", "  post('unique'), post(handler)"))
    moved = "lambda db: db.execute('DELETE FROM entries') and lost_update(db) or outbox(db)"
    assert replay(moved) == 1, "another position, other statements, and the same bug"
    swapped = "lambda db: add_entry(db) or lost_update(db)"
    assert replay(swapped) == 1, "the same statements in another order"
    assert replay("nothing") != 0
    assert replay("row_lock") == 0


@pytest.mark.parametrize(
    ("test", "signatures"),
    [
        ("test_async", [LOST_UPDATE]),
        at_night("test_sqlite[row_lock]", []),
        at_night("test_sqlite[process_lock]", []),
        at_night("test_sqlite[logs_refusals]", []),
        at_night("test_sqlite[random_balance]", []),
        at_night("test_sqlite[stale_lock]", ["ServiceNotReadyError"]),
        at_night("test_sqlite[waits_for_stale_lock]", ["every retry fails"]),
        at_night("test_held_message", ["TimeoutError at bank.py"]),
        at_night("test_random_seed_data", [LOST_UPDATE]),
        at_night("test_background", ["POST /in_background with POST /row_lock: accounts.balance"]),
        at_night("test_two_late_jobs", ["twice: accounts.balance"]),
        *(
            at_night(
                f"test_request_overwrites_a_late_job[{handler}-{job}]",
                [f"POST /{handler} with POST /{job}: accounts.balance"],
            )
            for handler, job in (
                ("process_lock", "late_deposit"),
                ("process_lock", "late_second_update"),
                ("rollback_first", "late_deposit"),
            )
        ),
        at_night("test_late_job_would_wait_for_sqlite", []),
        at_night("test_timeout_in_a_long_hold[entry_before_the_lock]", ["twice: extra rows in entries"]),
        at_night("test_timeout_in_a_long_hold[raises_without_the_lock]", ["KeyError at bank.py"]),
        at_night("test_sqlite[unhandled]", ["IntegrityError at bank.py"]),
        at_night("test_sqlite[unhandled_after_a_write]", ["twice: extra rows in entries", "under a fault: extra rows"]),
        at_night("test_accepts_one_of_two", ["POST /lost_update with POST /row_lock: accounts.balance"]),
    ],
)
def test_each_finding_is_reported_once(bank: Path, test: str, signatures: list[str]) -> None:
    record, text = search(bank, test)
    assert (record["verdict"], len(record["failures"])) == ("Fail" if signatures else "Pass", len(signatures)), text
    assert all(part in failure["signature"] for part, failure in zip(signatures, record["failures"], strict=True))


@pytest.mark.parametrize(
    ("test", "verdict", "message"),
    [
        ("test_one_thread", "Inconclusive", "web answered no other request during a write"),
        ("test_tls", "Unfinished", "which use TLS"),
        at_night("test_broken_after_one_request", "Inconclusive", "POST /leaks_lock #2, which answered 500,"),
        at_night(
            "test_timeout_in_a_long_hold[late_deposit_under_a_lock]", "Pass", "a hold that waits for a background job"
        ),
        at_night("test_endless_retries", "Unfinished", "Limit the retries"),
        at_night("test_ignores_too_much", "Pass", "changed by no single request: entrys."),
        at_night("test_sqlite[nothing]", "Inconclusive", "succeeded and changed the state"),
        at_night("test_sqlite[random_rows]", "Unfinished", "Add `ignore=['entries']`"),
        at_night(
            "test_accepts_too_much",
            "Pass",
            "remove from cases.accepted.toml: POST /lost_update twice: accounts.version where id = 1.",
        ),
    ],
)
def test_it_says_what_it_could_not_check(bank: Path, test: str, verdict: str, message: str) -> None:
    record, text = search(bank, test)
    assert (record["verdict"], message in text) == (verdict, True), text


@pytest.mark.parametrize(
    ("test", "signature"),
    [
        ("test_one_request[one_time_link]", "POST /one_time_link twice: too many successes"),
        at_night("test_one_request[sign_up]", "POST /sign_up twice: status 500"),
        at_night("test_one_request[renew]", "POST /renew twice: members.expires"),
        at_night("test_dependent_pair", "POST /pay/* with POST /pay/* #2: members.days"),
        at_night("test_read_skew", "POST /give_days with GET /total_days: response to GET /total_days.body.total"),
        at_night("test_accepts_one_path", "POST /view twice: members.data.credit"),
    ],
)
def test_plausible_tables_hide_no_bug(bank: Path, test: str, signature: str) -> None:
    record, text = search(bank, test, "-x", module="club_cases.py")
    assert [failure["signature"] for failure in record["failures"]] == [signature], text


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("handler", "second_write"),
    [
        ("give_days_in_a_script", "UPDATE members (number 2)"),
        ("commit_then_file", "create card"),
        ("commit_then_message", "POST /print_card"),
        ("file_then_message", "POST /print_card"),
    ],
)
def test_a_crash_separates_any_two_writes(bank: Path, handler: str, second_write: str) -> None:
    record, text = search(bank, f"test_two_writes[{handler}]", "-x", module="club_cases.py")
    assert (record["verdict"], f"web crashes before {second_write}" in text) == ("Fail", True), text


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("test", "verdict", "message"),
    [
        ("test_second_request_does_nothing[private]", "Inconclusive", "POST /private, which answered 302 to /login,"),
        ("test_second_request_does_nothing[search]", "Pass", "Not tried: faults (faults=False).\n"),
        ("test_observe_after_keep_alive", "Pass", "Ran all"),
    ],
)
def test_each_request_must_do_something(bank: Path, test: str, verdict: str, message: str) -> None:
    record, text = search(bank, test, module="club_cases.py")
    assert (record["verdict"], message in text) == (verdict, True), text


@pytest.mark.nightly
@pytest.mark.parametrize("handler", ["unhandled_after_a_write", "waits_for_stale_lock"])
def test_accepted_findings_no_longer_fail(bank: Path, handler: str) -> None:
    record, text = search(bank, f"test_sqlite[{handler}]", "--sim-accept")
    assert (record["verdict"], "to cases.accepted.toml. Review them" in text) == ("Fail", True), text
    # The known failures of the first session must not outlive their acceptance.
    done = run(bank, "pytest", f"cases.py::test_sqlite[{handler}]", "--sim-jobs=1", "--hypothesis-seed=0")
    assert (done.returncode, "Accepted: " in done.stdout, "No longer found" in done.stdout) == (0, True, False), (
        done.stdout
    )


_TWO_SERVICES = """
from urllib.request import urlopen
import simharness as sim

def is_monitor_ready(_peer):
    return urlopen("http://web/nothing", b"").close() is None

web = sim.service("python bank.py", ready=80, setup="python bank.py migrate")
monitor = sim.service("sleep 100000", ready=is_monitor_ready, faults=False)

@sim.test(sim.system(web=web, monitor=monitor))
def test_lock(world):
    with world.check_consistency(races=False, settle_seconds=1):
        urlopen("http://web/stale_lock", b"").close()
"""


@pytest.mark.nightly
def test_an_accepted_unready_service_does_not_hide_another(bank: Path) -> None:
    bank.joinpath("two.py").write_text(_TWO_SERVICES)
    entry = '[[accepted]]\ntest = "test_lock"\nrequests = "POST /stale_lock under a fault"\n'
    bank.joinpath("two.accepted.toml").write_text(f'{entry}error = "ServiceNotReadyError of web"')
    record, text = search(bank, "test_lock", "-x", module="two.py")
    (failure,) = record["failures"]
    subjects = [difference["subject"] for difference in failure["finding"]["differences"]]
    assert subjects == ["ServiceNotReadyError of monitor, web"], text


@pytest.mark.nightly
def test_one_example_is_not_a_pass(bank: Path) -> None:
    record, text = search(bank, "test_sqlite[row_lock]", "--sim-examples=1")
    assert (record["verdict"], "ran no trial" in text, "1 failed" in text) == ("Inconclusive", True, True), text


@pytest.mark.nightly
def test_a_short_search_sends_each_request_twice(bank: Path) -> None:
    record, text = search(bank, "test_two_requests", "--sim-examples=3")
    assert record["fault_coverage"]["consistency"]["unfinished"] == ["POST /row_lock twice", "POST /unique twice"], text


@pytest.mark.nightly
def test_a_second_session_shows_all_known_findings(bank: Path) -> None:
    search(bank, test := "test_sqlite[unhandled_after_a_write]")
    text = run(bank, "pytest", f"cases.py::{test}").stdout
    assert ("Not serializable" in text, "Not recovered" in text) == (True, True), text


@needs("postgres", packages=("psycopg",))
@pytest.mark.nightly
@pytest.mark.parametrize("handler", ["unique", "row_lock", "optimistic", "serializable", "outbox"])
def test_a_correct_handler_has_no_alarm(bank: Path, handler: str) -> None:
    record, text = search(bank, f"test_postgres[{handler}]")
    assert (record["verdict"], "Ran all" in text) == ("Pass", True), text


@pytest.mark.nightly
@needs("postgres", packages=("psycopg",))
def test_a_lock_in_one_process_does_not_protect_two_replicas(bank: Path) -> None:
    record, text = search(bank, "test_postgres[process_lock]", "-x")
    assert [failure["signature"] for failure in record["failures"]] == ["POST /process_lock twice: accounts.balance"], (
        text
    )


_DATABASES = [
    "sqlite",
    pytest.param("postgres", marks=needs("postgres", packages=("psycopg",))),
    pytest.param("mariadb", marks=needs("mariadbd", packages=("pymysql",))),
]


@pytest.mark.nightly
@pytest.mark.parametrize("database", _DATABASES)
@pytest.mark.parametrize(
    ("handler", "subject"),
    [
        ("rotate_declared", "accounts.declared"),
        ("rotate_undeclared", "accounts.undeclared"),
        ("share", "response to POST /share/bug.body.url"),
        ("take_number", "response to POST /take_number/bug.body.number"),
    ],
)
def test_masks_hide_no_wrong_id_token_or_body(bank: Path, database: str, handler: str, subject: str) -> None:
    record, text = search(bank, f"test_{database}[{handler}/bug]", "-x", module="keys_cases.py")
    (failure,) = record["failures"]
    assert subject in failure["signature"], text
    record, text = search(bank, f"test_{database}[{handler}/twin]", module="keys_cases.py")
    assert (record["verdict"], "Ran all" in text) == ("Pass", True), text


@pytest.mark.nightly
@pytest.mark.parametrize("database", _DATABASES)
def test_ids_and_tokens_in_a_correct_body_raise_no_alarm(bank: Path, database: str) -> None:
    record, text = search(bank, f"test_{database}[log_in/twin]", module="keys_cases.py")
    assert (record["verdict"], "Ran all" in text, "Bodies not compared" in text) == ("Pass", True, False), text


@pytest.mark.nightly
@pytest.mark.parametrize("database", _DATABASES[:2])
def test_a_request_is_held_while_it_opens_a_connection(bank: Path, database: str) -> None:
    record, text = search(bank, f"test_{database}[connect_on_first_use/bug]", "-x", module="keys_cases.py")
    assert (record["verdict"], "AssertionError" in text) == ("Fail", True), text
    record, text = search(bank, f"test_{database}[connect_on_first_use/twin]", module="keys_cases.py")
    not_compared = "Bodies not compared: POST /connect_on_first_use/twin (not JSON, or too long)."
    assert (record["verdict"], not_compared in text) == ("Pass", True), text


@pytest.mark.nightly
def test_a_saved_file_does_not_pass_because_its_get_no_longer_writes(bank: Path) -> None:
    (failure,) = search(bank, "test_get_that_writes", "-x", module="keys_cases.py")[0]["failures"]
    source = bank.joinpath("keys.py").read_text()

    def replay(handler: str) -> subprocess.CompletedProcess[str]:
        bank.joinpath("keys.py").write_text(source.replace("class Handler", f"count_visit = {handler}\nclass Handler"))
        return run(bank, "simharness", "run", "--no-page", f"{failure['folder']}/scenario.toml")

    broken = replay("lambda db, _: None")
    assert (broken.returncode != 0, "no longer change the state" in broken.stdout) == (True, True), broken.stdout
    assert replay("take_number").returncode == 0


_COMPARES_REPORTS = """
from unittest.mock import patch
from msgspec.structs import replace
from simharness.report import artefacts

def write_twice(failure, session, *, with_bundle, write=artefacts.write_failure):
    folder = artefacts.path_of(failure, session)
    read = lambda: {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    with patch("simharness.processes.executable.kind.begin_run", None):
        history, files = write(failure, session, with_bundle=with_bundle), read()
    if with_bundle:
        write(replace(failure, recording=None), session)
        session.observer.announce(f"equal to the cold report: {read() == files}")
    return history

artefacts.write_failure = write_twice
"""


@pytest.mark.nightly
def test_no_process_runs_for_the_report_of_a_new_a_known_or_a_saved_finding(bank: Path) -> None:
    bank.joinpath("conftest.py").write_text(_COMPARES_REPORTS)
    sessions = [run(bank, "pytest", "-x", "--sim-jobs=1", "cases.py::test_sqlite[half_done]") for _ in range(2)]
    (file,) = bank.glob(".simharness/failures/*/scenario.toml")
    bank.joinpath("saved.toml").write_text(file.read_text().replace("fail-until-fix", "pass-now"))
    for done in (*sessions, run(bank, "pytest", "saved.toml")):
        text = done.stdout + done.stderr
        assert (done.returncode, text.count("equal to the cold report: True")) == (1, 1), text
