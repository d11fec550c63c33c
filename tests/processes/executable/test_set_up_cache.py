"""The cache of `setup`: when it is used, what it says, and that processes share it."""

import itertools
import os
import re
import shutil
import threading
from pathlib import Path
from typing import Any

import pytest

import simharness as sim
from simharness.processes.executable import set_up, set_up_cache
from simharness.processes.executable.set_up_cache import Make, cached_step
from simharness.processes.tracer.shared.input_recorder import InputRecorder
from simharness.processes.tracer.shared.protocol import Inputs
from simharness.support.run_context import progress
from simharness.support.run_context.progress import listening
from tests.processes.executable.support import needs, run, shell


@pytest.fixture(autouse=True)
def packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty directory of installed packages, in a new working directory."""
    monkeypatch.chdir(tmp_path)
    (packages := tmp_path / "packages").mkdir()
    monkeypatch.setattr(set_up_cache, "_PACKAGES", (f"{packages}/",))
    monkeypatch.setattr(set_up_cache, "_INSTALLED", (os.fsencode(f"{packages}/"),))
    return packages


def reading(paths: list[str], reasons: list[str]) -> Make:
    """Return a set-up that looks at these paths, and notes why it runs."""

    def make(disk: Path, changed: str) -> tuple[Inputs, int]:
        (disk / "files").mkdir(parents=True)
        (disk / "files" / "data").write_bytes(bytes(10_000))
        reasons.append(changed)
        recorder = InputRecorder()
        for path in paths:
            recorder.note_path(path)
        return recorder.inputs, 0

    return make


def forget() -> None:
    """Act as a new process from now on."""
    while set_up_cache._held_results:
        os.close(set_up_cache._held_results.popitem()[1].lock)


def steps_of(config: dict[str, Any], peer: str = "a") -> tuple[str, str, list[str]]:
    """Run a peer. Return the numbers of the steps that were not cached, the digest and the output."""
    messages: list[object] = []
    with listening(lambda *message: messages.append(message)):
        ran = run({peer: config})
    return "".join(re.findall(r"step (\d) of", str(messages))), ran.digest, ran.printed(peer)


@needs()
def test_a_long_step_shows_its_time_and_its_latest_output(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "real_seconds", itertools.count(step=10).__next__)
    messages: list[str] = []
    with listening(lambda text, _: messages.append(text)):
        run({"a": shell("true", setup=[["sh", "-c", "echo first; echo migrating; sleep 1; sleep 1"]])})
    assert "setting up a, step 1 of 1, 20 s so far: migrating" in messages


@pytest.mark.slow
@needs()
def test_a_run_is_the_same_whichever_steps_were_cached(tmp_path: Path) -> None:
    facts = "date +%N >> log; ls -li --full-time >> log; od -N4 /dev/urandom >> log"
    scripts = ("touch z y x; rm y; ln z link; sleep 2", f"cat {tmp_path}/seed > copy", "true")
    config = shell(
        "cat log", setup=[["sh", "-c", f"{script}; {facts}"] for script in scripts], env={"A": str(tmp_path)}
    )
    Path("seed").write_text("one")
    steps, *first = steps_of(config)
    assert (steps, steps_of(config)) == ("123", ("", *first))
    Path("seed").write_text("two")
    assert steps_of(config)[0] == "23"
    Path("seed").write_text("one")
    assert steps_of(config) == ("23", *first)


@pytest.mark.slow
@needs()
def test_peers_share_a_base_step_which_sees_none_of_their_settings() -> None:
    setup = [["sh", "-c", "echo $A $PEER $TZ $(cat seed 2>/dev/null) >> log"]] * 2
    for peer, text, zone, expected in (
        ("a", "1", "UTC", "12"),
        ("a", "2", "UTC", "2"),
        ("b", "3", "UTC", "2"),
        ("b", "3", "CET", "12"),
    ):
        Path("seed").write_text(text)
        config = shell("cat log", setup=setup, base_steps=1, files={"seed": "seed"}, env={"A": peer, "TZ": zone})
        assert steps_of(config, peer)[::2] == (expected, [zone, f"{peer} {peer} {zone} {text}"])


def test_a_preset_shares_its_first_step_unless_that_may_need_files() -> None:
    files = {"schema.sql": "schema.sql"}
    shared = (sim.postgres("fsync=on", files=files), sim.mariadb(files=files), sim.mariadb("port=1"))
    own = (sim.postgres(files={"/usr/share/postgresql": ""}), sim.mariadb("init_file=/peer/schema.sql", files=files))
    assert [service.settings["base_steps"] for service in (*shared, *own)] == [1, 1, 1, 0, 0]


@pytest.mark.slow
@needs()
def test_a_new_file_repeats_a_python_step_only_if_it_would_be_seen() -> None:
    Path("steps").mkdir()
    Path("steps/first.py").touch()
    code = "import colorsys, os, steps.first, importlib.metadata as m; list(m.distributions()); os.listdir('steps')"
    config = shell("true", setup=[["true"], ["python", "-c", code]], directory=".", python_path=["."])
    steps_of(config)
    for name in ("NOTES.md", "steps.log", "test_new.py", "packages/unrelated.py"):
        Path(name).touch()
    assert steps_of(config)[0] == ""
    for name in ("steps/.data.md", "colorsys.py", "sitecustomize.py", "plugin.egg-info"):
        Path(name).touch()
        assert steps_of(config)[0] == "2", name
    Path("colorsys.py").unlink()
    assert steps_of(config)[0] == "2"


def test_installed_files_are_checked_after_an_installation_and_others_in_each_run(
    packages: Path, tmp_path: Path
) -> None:
    installed, own = packages / "tool.py", tmp_path / "schema.sql"
    installed.touch()
    reasons: list[str] = []
    make = reading([str(own), str(installed)], reasons)
    cached_step("key", "", make)
    own.touch()
    second = cached_step("key", "", make)
    own.touch()
    installed.write_text("new")
    assert cached_step("key", "", make) == second
    os.utime(packages, (0, 0))
    cached_step("key", "", make)
    assert reasons == ["", str(own), str(installed)]


def test_an_edit_during_a_step_repeats_it(tmp_path: Path) -> None:
    reasons: list[str] = []
    make = reading([path := f"{tmp_path}/schema.sql"], reasons)
    cached_step("key", "", lambda disk, changed: (make(disk, changed), Path(path).write_text("new"))[0])
    cached_step("key", "", make)
    assert reasons == ["", path]


@pytest.mark.parametrize("name", ["record", "disk/files/data", "disk/attributes"])
def test_a_copied_result_is_used_and_a_damaged_one_is_replaced(name: str) -> None:
    reasons: list[str] = []
    first = cached_step("key", "", make := reading([], reasons))
    forget()
    shutil.copytree(Path(".simharness").rename("old"), ".simharness")
    assert cached_step("key", "", make) == first
    forget()
    Path(".simharness/setup", first.version, name).write_text("damaged")
    cached_step("key", "", make)
    assert (len(reasons), cached_keys()) == (2, ["key"])


def test_the_cache_has_a_maximum_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(set_up_cache, "_MAX_BYTES", 19_000)
    for key in "abc":
        forget()
        cached_step(key, "", reading([], []))
    assert cached_keys() == ["c"]


def cached_keys() -> list[str]:
    return sorted(path.stem for path in Path(".simharness/setup").glob("*/"))


def test_a_result_replaces_the_earlier_ones_unless_they_are_in_use(tmp_path: Path) -> None:
    make = reading([f"{tmp_path}/NOTES.md"], [])
    cached_step("key", "", make)
    (tmp_path / "NOTES.md").touch()
    cached_step("key", "", make)
    assert cached_keys() == ["key"]
    _, of_another_process = set_up_cache._held_results.popitem()
    cached_step("key", "second", make)
    assert cached_keys() == ["key", "key"]
    os.close(of_another_process.lock)
    cached_step("key", "third", make)
    assert cached_keys() == ["key"]
    assert Path(".simharness/.gitignore").read_text().endswith("\n*\n")


def test_the_results_of_other_systems_stay_until_they_are_old() -> None:
    reasons: list[str] = []
    for key in "abcdefghij" * 2:
        cached_step(key, "", reading(["/"], reasons))
        os.close(set_up_cache._held_results.popitem()[1].lock)
    assert len(reasons) == 10
    for seconds, path in enumerate(sorted(Path(".simharness/setup").glob("*/"))):
        os.utime(path, (seconds, seconds))
    Path(".simharness/setup/left_by_a_killed_process").mkdir()
    cached_step("k", "", reading(["/"], reasons))
    assert cached_keys() == [*"defghijk"]


def test_a_second_process_waits_for_the_result_of_the_first() -> None:
    """A thread stands for it: the lock belongs to an open file, not to a process."""
    reasons: list[str] = []
    is_waiting, make = threading.Event(), reading(["/"], reasons)

    def second() -> None:
        with listening(lambda *_: is_waiting.set()):
            cached_step("key", "", make)

    def start_second(disk: Path, changed: str) -> tuple[Inputs, int]:
        thread.start()
        assert is_waiting.wait(60)
        return make(disk, changed)

    thread = threading.Thread(target=second)
    cached_step("key", "", start_second)
    thread.join()
    assert reasons == [""]


def test_progress_shows_the_command_as_the_user_wrote_it() -> None:
    lines = ("python -m shop.migrate", "psql -c 'select 1' > out")
    for line in lines:
        for service in (sim.postgres(setup=line), sim.redis(setup=line), sim.service("true", setup=line)):
            assert set_up._title(service.setup[-1]) == line
