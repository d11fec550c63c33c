"""The file of accepted findings."""

from pathlib import Path

import pytest

from simharness.services.consistency.accepted_file import AcceptedFindings
from simharness.simulator.process_formats.consistency import ConsistencyTrial, Difference
from simharness.support.errors import InputError

LOST_VIEW = Difference("POST /view twice", "members.data.views")
ERROR = Difference("POST /a with POST /b", 'KeyError at app.py: row["id"]', is_error=True)
ENTRY = '[[accepted]]\ntest = "test_a"\nrequests = "POST /view twice"\n'


def read(folder: Path, test: str = "test_a") -> AcceptedFindings:
    return AcceptedFindings.read(folder / "test_shop.py", test, ["test_a", "test_b"])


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
