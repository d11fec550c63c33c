"""The file of accepted findings."""

from pathlib import Path

import pytest

from simharness.consistency.accepted_file import AcceptedFindings
from simharness.consistency.answers import SerialAnswers
from simharness.consistency.conductor import TrialConductor
from simharness.consistency.findings.exact_differences import error_subject
from simharness.consistency.formats import Difference
from simharness.consistency.observation import StateRead
from simharness.consistency.oracle import Allowed, Cell, Oracle
from simharness.consistency.script import CheckOptions, HttpAnswer, ReportState
from simharness.processes.shared.service_events import STATE_COMPARED
from simharness.processes.shared.table_changes import State, TableChanges
from simharness.services.shared.service_table import ConsistencyTrial
from simharness.support.errors import InputError

LOST_VIEW = Difference("POST /view twice", "members.data.views")
ERROR = Difference("POST /a with POST /b", 'KeyError at app.py: row["id"]', is_error=True)
FAILED = {"kind": "ProgramFailed", "signature": "KeyError"}
ENTRY = '[[accepted]]\ntest = "test_a"\nrequests = "POST /view twice"\n'


def read(folder: Path, test: str = "test_a") -> AcceptedFindings:
    return AcceptedFindings.read(f"{folder}/test_shop.py", test, ["test_a", "test_b"])


def test_appending_keeps_what_people_have_written(tmp_path: Path) -> None:
    file = tmp_path / "test_shop.accepted.toml"
    by_hand = f'# ours\n{ENTRY}difference = "members.data.views"  # harmless'
    file.write_text(by_hand)
    assert read(tmp_path).append([("A title\nwith two lines", [LOST_VIEW, ERROR]), ("Again", [ERROR])]) == 1
    assert file.read_text().startswith(by_hand)
    assert (read(tmp_path).differences, read(tmp_path, "test_b").differences) == ((LOST_VIEW, ERROR), ())


def test_a_trial_gets_only_the_entries_of_its_requests(tmp_path: Path) -> None:
    read(tmp_path).append([("A title", [LOST_VIEW, ERROR])])
    trial = read(tmp_path).applied_to(ConsistencyTrial(requests=(2, 1), names=("POST /b", "POST /a")))
    assert (trial.accepted_differences, trial.accepted_errors) == ((), (ERROR.subject,))


def test_the_entries_of_a_deleted_test_are_stale(tmp_path: Path) -> None:
    for test in ("test_gone", "test_b[sqlite]"):
        read(tmp_path, test).append([("A title", [LOST_VIEW])])
    assert read(tmp_path).missing_tests == ("test_gone",)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"[[accepted]\n", "line 1"),
        (b"\xff", "cannot be read"),
        (f'{ENTRY}diference = "t.a"'.encode(), "unknown field `diference`"),
        (ENTRY.encode(), "either `difference` or `error`"),
        (b"accepted = []", "Correct the file"),
    ],
)
def test_a_malformed_file_is_never_overwritten(tmp_path: Path, content: bytes, message: str) -> None:
    accepted = read(tmp_path)
    accepted.path.write_bytes(content)
    with pytest.raises(InputError, match=r"test_shop\.accepted\.toml") as error:
        accepted.append([("A title", [LOST_VIEW])])
    assert (message in str(error.value), accepted.path.read_bytes()) == (True, content)


@pytest.mark.parametrize(
    ("items", "subjects"),
    [
        ("aaa", []),
        ("a", []),
        ("aaaa", ['extra rows in cart (2) where item = "a"']),
        ("aab", ['extra rows in cart where item = "b"']),
        ("aacd", ["extra rows in cart (2)"]),
        ("", ['missing rows in cart (2) where item = "a"']),
    ],
)
def test_rows_are_accepted_by_their_number_and_their_stable_values(items: str, subjects: list[str]) -> None:
    oracle = Oracle(
        title="POST /a under a fault",
        names=["POST /a"],
        accepted=['extra rows in cart where item = "a"', 'missing rows in cart where item = "a"'],
        stable_cells={Cell("cart", "item", '"a"'), Cell("cart", "item", '"b"')},
        allowed=[Allowed((0,), {"cart": TableChanges(added=[{"item": "a"}, {"item": "a"}])})],
    )
    state = {"cart": TableChanges(added=[{"item": item} for item in items])}
    found, _ = oracle.judge(StateRead(state, [HttpAnswer(200)]))
    assert (found.differences if found else []) == subjects


@pytest.mark.parametrize(("wrong_id", "subjects"), [(1, []), (2, ["accounts.balance where id = 2"])])
def test_a_column_is_accepted_only_in_one_row(wrong_id: int, subjects: list[str]) -> None:
    def state(wrong_id: int | None) -> State:
        before = [{"id": number, "balance": 0} for number in (1, 2)]
        after = [{"id": number, "balance": 5 if number == wrong_id else 10} for number in (1, 2)]
        return {"accounts": TableChanges(removed=before, added=after, key=["id"])}

    oracle = Oracle(
        title="POST /a under a fault",
        names=["POST /a"],
        accepted=["accounts.balance where id = 1"],
        stable_cells={Cell("accounts", "id", "1"), Cell("accounts", "id", "2")},
        allowed=[Allowed((0,), state(None))],
    )
    found, _ = oracle.judge(StateRead(state(wrong_id), [HttpAnswer(200)]))
    assert (found.differences if found else []) == subjects


def conductor_accepting(*subjects: str) -> TrialConductor:
    """Return the conductor of a race that accepts the error `FAILED` and these differences."""
    served = [HttpAnswer(200), HttpAnswer(200)]
    oracle = Oracle(
        title="POST /a twice",
        names=["POST /a", "POST /a"],
        accepted=subjects,
        accepted_errors=["KeyError", "web: KeyError"],
        allowed=[Allowed((0, 1), {}, answers=served)],
        answers=SerialAnswers(served, served),
    )
    conductor = TrialConductor(oracle=oracle, service_by_peer={"web-1": "web", "web-2": "web", "worker": "worker"})
    conductor._recorder.has_cut = True
    conductor._seen.options = CheckOptions(
        ignore=[], allow_no_effect=[], settle_ms=1, races=True, faults=True, observes=False, sql_servers=[]
    )
    return conductor


def new_subjects(conductor: TrialConductor, *statuses: int) -> list[str]:
    reply = conductor._take_state(ReportState([HttpAnswer(status) for status in statuses], b"{}", 0))
    return reply.inconsistency.differences if reply.inconsistency else []


def test_an_accepted_status_does_not_hide_a_hang() -> None:
    assert new_subjects(conductor_accepting("status 500"), 500, 0) == ["no answer"]


@pytest.mark.parametrize(("statuses", "subjects"), [((200, 500), []), ((0, 200), []), ((0, 500), ["no answer"])])
def test_an_accepted_error_excuses_one_failed_answer(statuses: tuple[int, int], subjects: list[str]) -> None:
    conductor = conductor_accepting()
    conductor.review("web-1", FAILED)
    assert new_subjects(conductor, *statuses) == subjects


def test_an_error_is_accepted_only_for_one_service() -> None:
    conductor = conductor_accepting()
    assert conductor.review("web-2", FAILED)["accepted_error"] == "web: KeyError"
    assert conductor.review("worker", FAILED) == FAILED


def test_an_error_of_the_test_is_accepted_only_after_the_comparison() -> None:
    conductor = conductor_accepting()
    new_subjects(conductor, 200, 200)  # the first of several reads
    assert conductor.review("test", FAILED) == FAILED
    conductor.review("test", {"kind": STATE_COMPARED})
    assert conductor.review("test", FAILED)["accepted_error"] == "KeyError"


@pytest.mark.parametrize(("caller", "suffix"), [("app/views.py", ", called by add_tag()"), ("flask/app.py", "")])
def test_an_error_is_named_with_its_caller_in_the_application(caller: str, suffix: str) -> None:
    traceback = (
        f'  File "{caller}", line 9, in view\n    add_tag()\n  File "app/db.py", line 2, in sql\n    run(text)\n'
    )
    error = {"signature": "KeyError at app/db.py:2", "traceback": traceback}
    assert error_subject(error, "web") == f"web: KeyError at app/db.py: run(text){suffix}"
