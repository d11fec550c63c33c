"""Output paths are checked before any work, and files are written completely or not at all."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from simharness.simulator.bundle.files import (
    check_output_file,
    check_writable,
    temporary_directory,
    write_directory,
    write_file,
    write_files,
)
from simharness.simulator.bundle.manifest import check_bundle_output
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.bundle.writer import BundleWriter
from simharness.simulator.engine.execution import Termination
from simharness.support.errors import InputError
from tests.simulator.bundle.support import FACTS, event

LONG = "a" * 250
CHECKS = {
    "writable": check_writable,
    "replaceable": check_bundle_output,
    "own": lambda place: check_output_file(place, lambda _: True, by="a test"),
}


def tree(directory: Path) -> list[str]:
    """Return the names of everything below a directory."""
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


@pytest.mark.parametrize("check", CHECKS.values(), ids=CHECKS)
@pytest.mark.parametrize(
    ("place", "rule"),
    [
        ("/proc/x", "No such file or directory"),
        ("/proc/x/y/z", "No such file or directory"),
        (LONG, "File name too long"),
        (f"new/{LONG}", "File name too long"),
        ("file/x", "file is not a directory"),
        ("file/x/y", "file is not a directory"),
    ],
)
def test_an_unwritable_output_is_refused_before_the_run(
    check: Any, place: str, rule: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever a command writes, a directory or a file: one error about the place that was named, and nothing is left."""
    monkeypatch.chdir(tmp_path)
    tmp_path.joinpath("file").touch()
    with pytest.raises(InputError) as refused:
        check(Path(place))
    assert (refused.value.problem.file, refused.value.problem.field) == (place, "(io)")
    assert refused.value.problem.rule == rule
    assert tree(tmp_path) == ["file"]


@pytest.mark.parametrize("check", CHECKS.values(), ids=CHECKS)
@pytest.mark.parametrize("place", ["x", "new/x", "new/deep/x", "new/../x", "there/x", "./there/../y"])
def test_looking_leaves_nothing(check: Any, place: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A place that is free is found so, and neither it nor its directories are there afterwards."""
    monkeypatch.chdir(tmp_path)
    tmp_path.joinpath("there").mkdir()
    check(Path(place))
    assert tree(tmp_path) == ["there"]


def test_files_come_together(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the second cannot be written whole, the first keeps the bytes that it had, and nothing hidden stays."""
    one, two = tmp_path / "one", tmp_path / "two"
    write_files({one: b"old"})
    write = Path.write_bytes

    def full(self: Path, data: bytes) -> int:
        if data == b"too much":
            write(self, data[:3])
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self))
        return write(self, data)

    monkeypatch.setattr(Path, "write_bytes", full)
    with pytest.raises(InputError, match="No space left"):
        write_files({one: b"new", two: b"too much"})
    assert (one.read_bytes(), tree(tmp_path)) == (b"old", ["one"])
    write_files({one: b"new", two: b"also new"})
    assert (one.read_bytes(), two.read_bytes(), tree(tmp_path)) == (b"new", b"also new", ["one", "two"])


@pytest.mark.parametrize("order", [(3, 7), (7, 3)])
def test_the_last_of_two_writers_wins(tmp_path: Path, order: tuple[int, int]) -> None:
    """Both write at the same time, and each bundle is complete."""
    target = tmp_path / "out"
    writers = {events: BundleWriter(target, scenario_toml="", facts=FACTS, memory_limit=2) for events in (3, 7)}
    for events, writer in writers.items():
        for number in range(events):
            writer.write_record(event(number, number))
    for events in order:
        writers[events].finish(Termination(reason="duration", at_ns=9), finalize_received=True)
        assert (Bundle(target).verify(), len(list(Bundle(target).events()))) == ((), events)
    assert [path.name for path in tmp_path.iterdir()] == ["out"]


def test_an_interrupt_between_the_renames_keeps_the_old_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At that moment the old directory is inside the temporary one, which is about to be removed."""
    write_file(tmp_path / "out" / "old", b"")
    rename = Path.rename

    def interrupted(self: Path, target: Path) -> Path:
        if self.name == "new":
            raise KeyboardInterrupt
        return rename(self, target)

    monkeypatch.setattr(Path, "rename", interrupted)
    with pytest.raises(KeyboardInterrupt), write_directory(tmp_path / "out", lambda _: None):
        pass
    assert tree(tmp_path) == ["out", "out/old"]


def test_a_writer_that_came_between_the_renames_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second rename fails because the target has content again, and both are repeated."""
    rename = Path.rename

    def overtaken(self: Path, target: Path) -> Path:
        if self.name == "new":
            monkeypatch.undo()
            write_file(target / "theirs", b"")
        return rename(self, target)

    monkeypatch.setattr(Path, "rename", overtaken)
    with write_directory(tmp_path / "out", lambda _: None) as new:
        new.joinpath("ours").touch()
    assert tree(tmp_path) == ["out", "out/ours"]


def test_files_that_appear_during_a_write_are_not_destroyed(tmp_path: Path) -> None:
    """The target is checked again before the rename."""
    with pytest.raises(InputError, match="something other"), write_directory(tmp_path / "out", check_bundle_output):
        write_file(tmp_path / "out" / "notes", b"")
    assert tree(tmp_path) == ["out", "out/notes"]


def test_a_file_does_not_replace_a_directory(tmp_path: Path) -> None:
    """The system refuses the rename, and the temporary directory is removed."""
    tmp_path.joinpath("out").mkdir()
    with pytest.raises(InputError, match="Is a directory"):
        write_file(tmp_path / "out", b"")
    assert tree(tmp_path) == ["out"]


def test_new_parent_directories_are_removed_if_they_stay_empty(tmp_path: Path) -> None:
    """A directory that existed before stays, and so does one that has got other files."""
    tmp_path.joinpath("old").mkdir()
    with temporary_directory(tmp_path / "old/a/b/x"), temporary_directory(tmp_path / "c/d/x"):
        tmp_path.joinpath("c/notes").touch()
    assert tree(tmp_path) == ["c", "c/notes", "old"]
