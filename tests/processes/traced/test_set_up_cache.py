"""The cache of `setup`: when it is used, what it says, and that processes share it (ruling EX5)."""

import os
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

import simharness as sim
from simharness.model.progress import listening
from simharness.processes.traced import set_up, set_up_cache
from simharness.processes.traced.set_up_cache import cached_image

Make = Callable[[Path, str], list[str]]


@pytest.fixture(autouse=True)
def packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty directory of installed packages, in a new working directory."""
    monkeypatch.chdir(tmp_path)
    (packages := tmp_path / "packages").mkdir()
    for name in ("_PACKAGES", "_INSTALLED"):
        monkeypatch.setattr(set_up_cache, name, (f"{packages}/",))
    return packages


def reading(paths: list[str], reasons: list[str]) -> Make:
    """Return a set-up that looks at these paths, and notes why it runs."""

    def make(disk: Path, changed: str) -> list[str]:
        (disk / "files").mkdir(parents=True)
        reasons.append(changed)
        return paths

    return make


@pytest.mark.parametrize(
    ("file", "text", "matters"),
    [
        ("unrelated/__init__.py", "", False),
        ("unrelated-1.dist-info/entry_points.txt", "[console_scripts]\n[other.plugins]", False),
        ("unrelated-1.dist-info/entry_points.txt", "[tool.plugins]", True),
        ("fast_json.cpython-311.so", "", True),
        ("unrelated.pth", "", True),
    ],
)
def test_a_new_package_matters_only_if_the_code_names_it(
    packages: Path, file: str, text: str, *, matters: bool
) -> None:
    (source := packages / "tool.py").write_text(
        "import fast_json\nentry_points(group='tool.plugins'), 'console_scripts'"
    )
    reasons: list[str] = []
    make = reading([f"{packages}/", str(source)], reasons)
    cached_image("key", make)
    (packages / file).parent.mkdir(exist_ok=True)
    (packages / file).write_text(text)
    set_up_cache._checked.clear()  # as in a new process
    cached_image("key", make)
    assert reasons == ["", f"{packages}/{Path(file).parts[0]}"][: 1 + matters]


def test_a_process_checks_installed_files_once_and_others_in_each_run(packages: Path, tmp_path: Path) -> None:
    installed, own = packages / "tool.py", tmp_path / "schema.sql"
    reasons: list[str] = []
    make = reading([str(own), str(installed)], reasons)
    first = cached_image("key", make)
    installed.touch()
    assert cached_image("key", make) == first
    own.touch()
    assert cached_image("key", make) != first
    assert reasons == ["", str(own)]


def cached_keys() -> list[str]:
    return sorted(path.stem for path in Path(".simharness/setup").glob("*/"))


def test_a_result_replaces_the_earlier_ones_unless_they_are_in_use(tmp_path: Path) -> None:
    make = reading([f"{tmp_path}/"], [])
    cached_image("key", make)
    (tmp_path / "NOTES.md").touch()
    cached_image("key", make)
    assert cached_keys() == ["key"]
    _, of_another_process = set_up_cache._checked.popitem()
    cached_image("key", make, "second")
    assert cached_keys() == ["key", "key"]
    os.close(of_another_process.lock)
    cached_image("key", make, "third")
    assert cached_keys() == ["key"]
    assert Path(".simharness/.gitignore").read_text().endswith("\n*\n")


def test_the_results_of_other_systems_stay_until_they_are_old() -> None:
    reasons: list[str] = []
    for key in "abcdef" * 2:
        cached_image(key, reading(["/"], reasons))
        os.close(set_up_cache._checked.popitem()[1].lock)
    assert len(reasons) == 6
    for seconds, path in enumerate(sorted(Path(".simharness/setup").glob("*/"))):
        os.utime(path, (seconds, seconds))
    Path(".simharness/setup/left_by_a_killed_process").mkdir()
    cached_image("g", reading(["/"], reasons))
    assert cached_keys() == sorted(path.stem for path in Path(".simharness/setup").glob("*.json")) == [*"defg"]


def test_a_second_process_waits_for_the_result_of_the_first() -> None:
    """A thread stands for it: the lock belongs to an open file, not to a process."""
    reasons: list[str] = []
    is_waiting, make = threading.Event(), reading(["/"], reasons)

    def second() -> None:
        with listening(lambda *_: is_waiting.set()):
            cached_image("key", make)

    def start_second(disk: Path, changed: str) -> list[str]:
        thread.start()
        assert is_waiting.wait(60)
        return make(disk, changed)

    thread = threading.Thread(target=second)
    cached_image("key", start_second)
    thread.join()
    assert reasons == [""]


def test_progress_shows_the_command_as_the_user_wrote_it() -> None:
    lines = ("python -m shop.migrate", "psql -c 'select 1' > out")
    for line in lines:
        for service in (sim.postgres(setup=line), sim.redis(setup=line), sim.service("true", setup=line)):
            assert set_up._title(service.setup[-1]) == line
