"""A change of a file that an ordinary user could not make fails as on Linux, and is recorded."""

import os

import pytest

from simharness.processes.containment.permissions import Need, project_directories, refusal_of
from simharness.support.errors import UnavailableError
from tests.processes.apps import unprivileged
from tests.processes.executable.support import python, run, what_is_missing
from tests.processes.running import Ran


@pytest.fixture(params=["program", pytest.param("executable", marks=pytest.mark.slow)])
def run_app(request):
    def run_function(name: str) -> Ran:
        if request.param == "program":
            return run({"a": {"entry": f"{unprivileged.__name__}:{name}"}})
        if reason := what_is_missing((), ()):
            raise UnavailableError(reason)
        return run({"a": python(unprivileged.__file__, name)})

    return run_function


@pytest.mark.usefixtures("monitored")
def test_each_change_fails_with_the_error_of_linux(run_app) -> None:
    ran, expected = run_app("main"), [(path, error) for path, error, _ in unprivileged.CHANGES]
    assert ran.printed() == [error for _, error in expected]
    assert sorted((event["path"], event["error"]) for event in ran.of("a", "ProgramWriteRefused")) == sorted(expected)


def test_modes_apply_also_if_root_runs_the_test(run_app) -> None:
    assert run_app("modes").printed() == [*["EACCES"] * 7, "False False True"]


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_root_still_reaches_the_private_directory_of_another_user(tmp_path) -> None:
    tmp_path.joinpath("private.py").write_text("def main(): print('imported')")
    os.chown(tmp_path, 1234, 1234)
    tmp_path.chmod(0o700)
    assert run({"a": {"entry": "private:main", "python_path": [str(tmp_path)]}}).printed() == ["imported"]


def test_libraries_fall_back_and_stay_deterministic(run_app) -> None:
    first, second = run_app("libraries"), run_app("libraries")
    assert first.printed()[0] == "unable to open database file"
    assert len(set(first.printed()[1].split())) == 2
    assert first.digest == second.digest


@pytest.mark.parametrize("path", ["/usr/lib/new", "/tmp/new", "/var/tmp/new", "/dev/tty"])  # noqa: S108  # not opened
def test_a_change_that_the_user_could_make_gets_no_error(path: str) -> None:
    """It aborts the run instead. The project is the user's, also among root's directories."""
    assert refusal_of(path, path, Need.CREATE, project=("/usr/lib",)) is None


def test_a_standard_directory_is_no_project(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir("/")
    project = project_directories({"python_path": ["/usr", "/usr/src/app"]})
    assert "/usr/src/app" in project
    assert not {"/", "/usr"} & set(project)
