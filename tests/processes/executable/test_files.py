"""Symbolic links, images and the borders between a peer's file systems."""

import errno
import os
from pathlib import Path

import pytest

from simharness.processes.executable.command import image_of, objection_to_copy
from simharness.processes.tracer.abi.native import CALL_NUMBERS
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.simulator.scenario.faults.disks import DiskCrash
from tests.processes.executable.support import python, run, shell
from tests.processes.running import S


def test_an_image_is_not_copied_through_a_link(tmp_path: Path) -> None:
    """The link leads to a real directory."""
    for name in ("app", "real"):
        (tmp_path / name).mkdir()
    (tmp_path / "app/conf").symlink_to(tmp_path / "real")
    files = {"app/conf/f": __file__, "app": str(tmp_path / "app")}
    PeerDisk(tmp_path / "disk", image_of(files)).restore()
    assert not list((tmp_path / "real").iterdir())
    assert "must be a directory" in objection_to_copy("app/conf/f", files)


def test_files_that_cannot_be_copied(tmp_path: Path) -> None:
    """Each is an input error."""
    os.mkfifo(tmp_path / "pipe")
    assert "is a pipe" in objection_to_copy("d", {"d": str(tmp_path)})
    assert "must be a directory" in objection_to_copy("a/b", {"a/b": __file__, "a": __file__})
    assert "must be a directory" in objection_to_copy(".", {".": __file__})
    assert "too long" in objection_to_copy("x" * 256, {"x" * 256: __file__})


@pytest.mark.slow
def test_a_link_cannot_replace_a_generated_file(tmp_path: Path) -> None:
    """The tracer would write through it."""
    (file := tmp_path / "f").write_text("real")
    script = "ln -s $F /tmp/l; mv /tmp/l /proc/uptime || echo refused; sleep 2; cat /proc/uptime >/dev/null"
    assert "refused" in run({"a": shell(script, env={"F": str(file)})}).printed()
    assert file.read_text() == "real"


@pytest.mark.slow
def test_links_lead_to_the_files_of_the_peer() -> None:
    """Their texts stay as they were written."""
    script = """
        echo x >/tmp/x; ln -s ../tmp/x l; cat l t/x /proc/self/cwd/l; readlink l t
        ln -s /var v; echo y >v/tmp/y; cat /var/tmp/y; ln -s /etc e; cat e/hostname
        ln -s ../../.. up; cat up/tmp/x; ln -s loop loop; test -e loop || echo loop; rm l; cat /tmp/x
        test /proc/self/cwd/.. -ef /peer/.. && readlink /proc/self/fd/1 | cut -c1-4; readlink /proc/self/fd/2 | cut -c1-4
    """
    printed = run({"a": shell(script, setup=[["ln", "-s", "/tmp", "t"]])}).printed()  # noqa: S108  # of the guest
    assert " ".join(printed) == "x x x ../tmp/x /tmp y a x loop x pipe pipe"


@pytest.mark.slow
def test_the_result_of_setup_is_kept() -> None:
    """That holds for a disk that is used again, too."""
    setup = "echo x >a; ln a b; touch key; chmod 400 key; touch -d @5 old; mkfifo p"
    script = "test a -ef b && cat b; stat -c %a key; stat -c %Y old; echo y >p & cat p; echo z >a; rm b; chmod 600 key"
    for _ in range(2):
        assert run({"a": shell(script, setup=[["sh", "-c", setup]])}).printed() == ["x", "400", "5", "y"]


UNSYNCED = """
import ctypes, errno, os, time
if os.path.exists("f"):
    print(open("f").read())
    raise SystemExit
f, libc = os.open("f", os.O_RDWR | os.O_CREAT), ctypes.CDLL(None)
os.write(f, b"old"), os.fsync(f), open("/tmp/t", "w").close()
for call in (os.rename, os.link):
    try: call("/tmp/t", "t")
    except OSError as error: print(errno.errorcode[error.errno])
libc.mmap.restype = ctypes.c_void_p
address = ctypes.c_void_p(libc.mmap(None, 3, 1, 1, f, None))
libc.mprotect(address, 3, 3), ctypes.memmove(address, b"new", 3)
time.sleep(2), os.mkdir("z")
"""


@pytest.mark.slow
def test_no_write_passes_the_disk_unseen() -> None:
    """Neither a file from `/tmp` nor a map that becomes writable is spared by a power cut."""
    cut = DiskCrash(peer="a", at_ns=19 * S // 10, nth=1, duration_ns=S)
    assert run({"a": python("-S", "-c", UNSYNCED)}, mutations=(cut,)).printed() == ["EXDEV", "EXDEV", "old"]


SMALL_BUFFER = """
import ctypes, _socket
server, client = _socket.socket(1), _socket.socket(1)
server.bind("/tmp/server"), server.listen(), client.bind("/tmp/client"), client.connect("/tmp/server")
buffer = ctypes.create_string_buffer(b"x" * 200)
ctypes.CDLL(None).accept(server.fileno(), buffer, ctypes.byref(ctypes.c_int(8)))
print(buffer.raw[8:200] == b"x" * 192)
"""


@pytest.mark.slow
def test_accept_stays_in_its_buffer() -> None:
    """The name of the client is longer."""
    assert run({"a": python("-S", "-c", SMALL_BUFFER)}).printed() == ["True"]


@pytest.mark.slow
def test_a_listing_fails_if_no_entry_fits_the_buffer() -> None:
    """A result of 0 would make the directory look empty."""
    code = (
        "import ctypes, os\n"
        "libc = ctypes.CDLL(None, use_errno=True)\n"
        "buffer = ctypes.create_string_buffer(8)\n"
        f"print(libc.syscall({CALL_NUMBERS['getdents64']}, os.open('.', os.O_RDONLY), buffer, 8), ctypes.get_errno())"
    )
    assert run({"a": python("-S", "-c", code)}).printed() == [f"-1 {errno.EINVAL}"]


@pytest.mark.slow
def test_fstatfs_needs_an_open_descriptor() -> None:
    code = "import os\ntry: os.fstatvfs(99)\nexcept OSError as error: print(error.errno, os.fstatvfs(1).f_bsize)"
    assert run({"a": python("-S", "-c", code)}).printed() == [f"{errno.EBADF} 4096"]


@pytest.mark.slow
def test_a_log_record_sent_with_sendfile_is_reported_once() -> None:
    code = """
import logging, os
class Stream:
    def write(self, text):
        with open("record", "wb+", buffering=0) as file:
            os.sendfile(1, file.fileno(), 0, file.write(text.encode()))
logging.basicConfig(stream=Stream())
logging.warning("once")
"""
    ran = run({"a": python("-c", code)})
    assert (len(ran.of("a", "ProgramLogged")), ran.printed()) == (1, [])


def test_a_name_that_extends_a_writable_path_is_read_only(tmp_path: Path) -> None:
    for name in ("data", "data2"):
        (tmp_path / name).mkdir()
    script = f"for name in data data2; do cd {tmp_path}/$name || exit; test -w $PWD; echo $?; done"
    peer = shell(script, env={"PATH": f"/usr/bin:/bin:{tmp_path}/data2"}, writable=[str(tmp_path / "data")])
    assert run({"a": peer}).printed() == ["0", "1"]


def test_the_disk_and_the_volatile_directories_are_different_devices() -> None:
    """MariaDB never syncs a log that is on the device of `/dev/shm`. Every way to a file must give the same device."""
    script = """
        touch own /dev/shm/file
        exec 3< own 4< /dev/shm/file 5< . 6< /dev/shm
        echo $(stat -L -c %d . own /dev/fd/3; stat -c %d - <&3; stat -c %d /proc/self/fd/5/own)
        echo $(stat -L -c %d /dev/shm /dev/shm/file /dev/fd/4; stat -c %d - <&4; stat -c %d /proc/self/fd/6/file)
    """
    on_disk, in_memory = (set(line.split()) for line in run({"a": shell(script)}).printed())
    assert len(on_disk) == len(in_memory) == 1
    assert on_disk != in_memory
