"""A disk that a run has used becomes equal to its image again."""

import os
from pathlib import Path

import pytest

from simharness.processes.executable.command import image_of
from simharness.processes.executable.tracer_process import tracer
from simharness.processes.tracer.shared.peer_disk import PeerDisk, walk
from tests.processes.executable.support import run, shell


def _content(directory):
    return [
        (path, status.st_mode, Path(path).is_file() and (status.st_nlink, Path(path).read_bytes()))
        for path, status in walk(str(directory))
    ]


def _overwrite(path):
    with path.open("r+b") as file:
        file.seek(150_000)
        file.write(b"new")


def _link_to_other(path):
    path.unlink()
    os.link(path.with_name("other"), path)


@pytest.mark.parametrize(
    "change",
    [_overwrite, _link_to_other, Path.unlink, lambda path: path.write_bytes(b"short"), lambda path: path.chmod(0)],
)
def test_restore_undoes_a_change(tmp_path, change):
    """A file of the same size is repaired in place, and any other is copied."""
    (source := tmp_path / "source").mkdir()
    for name in ("large", "other"):
        (source / name).write_bytes(name.encode() * 40_000)
    disk = PeerDisk(tmp_path / "disk", image_of({"data": str(source)}))
    disk.restore()
    first = _content(disk.files)
    change(disk.files / "peer/data/large")
    disk.restore()
    assert _content(disk.files) == first


@pytest.mark.slow
def test_runs_reuse_one_directory(tmp_path):
    """The next run needs no new copy of the image, and sees nothing of the last one."""
    (tmp_path / "file").write_text("old\n")
    peers, directories = {"a": shell("cat reused; echo new >reused", files={"reused": str(tmp_path / "file")})}, set()
    for _ in range(3):
        assert run(peers).printed() == ["old"]
        directories.update(tracer().directory.glob("*/d/peer/reused"))  # disks of other tests come and go
    assert len(directories) == 1
