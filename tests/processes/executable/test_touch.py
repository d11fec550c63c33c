"""File times are simulated, but inotify still reports a change of them."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.executable.support import python, run

_CODE = """
import ctypes, os, struct, subprocess
libc = ctypes.CDLL(None)
open("file", "w").close()
watcher = libc.inotify_init1(os.O_NONBLOCK)
libc.inotify_add_watch(watcher, b".", 0x7)  # IN_ACCESS, IN_MODIFY and IN_ATTRIB
for options in ([], ["-m"], ["-a"], ["-c", "-d", "@5"]):
    subprocess.run(["touch", *options, "file"])
    print(struct.unpack_from("iI", os.read(watcher, 999))[1])
print(os.stat("file").st_mtime)
"""


@pytest.mark.slow
def test_inotify_reports_a_touch_as_on_linux(tmp_path: Path) -> None:
    ran = run({"a": python("-c", _CODE)})
    real = subprocess.run([sys.executable, "-c", _CODE], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert (ran.printed(), ran.failures()) == (real.stdout.split(), [])
