"""A program sees the same machine, whatever the real one is like."""

import os
import pty
import resource
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from tests.documents import ROOT
from tests.processes.running import run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the probe calls functions of Linux")

SEEN = """
(2, 2, {0, 1}, (0.0, 0.0, 0.0))
[2, 65536, -1, 2097152]
(8589934592, 2)
('a', 'a', [(1, 'lo'), (2, 'eth0')], 'a', 'Linux-6.0.0-x86_64-with-glibc2.36')
('linux', '6.0.0')
(100, 100, 1, 1, 1, 1)
(0, 0)
(1000, 1000, 1000, [1000], 'user', 'user')
('.', 2, 'user')
PermissionError 1
PermissionError 1
(None, 'user')
((65536, 65536), (-1, -1))
(None, (5, 9))
(0, 2e-06)
([False, False, False], False, (80, 24), '')
OSError 25
('default_int_handler', <Handlers.SIG_DFL: 0>, set())
{'abcde'}
(5669810819, 1, 2, 1000, 1000, 4096, 1767225600, 1767225600, 1767225600, 8, 4096)
(6390249903, True, 10685217199)
(10685217199, 1, 1, 1000, 1000, 0, 1767225600, 1767225600, 1767225600, 0, 4096)
((107374182400, 53687091200, 53687091200), True)
('.', '.', '.', './tmp_yk2t5y5', ['python', 'tests.processes.apps.probe:main'])
('a\\n', '4f3f289869e35a0d820ac4e87987dbce\\n', '0.00 0.00 0.00 1/1 100\\n', '827680.66 0.00\\n')
(2, '8388608', '302eed06-0044-4361-85c0-0fc627b9a76e\\n')
(True, False, False, True)
FileNotFoundError 2
FileNotFoundError 2
FileNotFoundError 2
(None, None)
('d0c3c032-e6a4-11f0-9267-a577f702f28b', 181934663856779, '66652180')
(1000, 0, 0)
""".strip().splitlines()
_IN_NEW_PROCESS = """
import sys
from tests.processes.running import run
open(sys.argv[1], "w").write("\\n".join(run("probe:main").printed()))
"""


def test_a_program_sees_the_simulated_machine() -> None:
    """Each line is the answer to one line of `PROBES`."""
    ran = run("probe:main")
    assert (ran.failures(), ran.printed()) == ([], SEEN)


def _change_conditions() -> None:
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    os.nice(3)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_000, 1_000))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])


@pytest.mark.slow
def test_the_conditions_of_the_command_change_nothing(tmp_path) -> None:
    """It has a terminal, one processor, a low priority, low limits, ignored signals, and its files in another file system."""
    ends = [open(end, "r+b", buffering=0) for end in pty.openpty()]  # noqa: PTH123, SIM115
    temporary = "/dev/shm" if os.access("/dev/shm", os.W_OK) else str(tmp_path)  # noqa: S108
    with closing(ends[0]), closing(ends[1]) as terminal:
        subprocess.run(
            [sys.executable, "-c", _IN_NEW_PROCESS, tmp_path / "seen"],
            cwd=ROOT,
            env=os.environ | {"TMPDIR": temporary, "COLUMNS": "33", "USER": "other"},
            stdin=terminal,
            stdout=terminal,
            preexec_fn=_change_conditions,
            check=True,
        )
    assert tmp_path.joinpath("seen").read_text().splitlines() == SEEN


def test_psutil_reads_the_simulated_machine() -> None:
    """It needs several files of `/proc`."""
    pytest.importorskip("psutil")
    assert run("probe:with_psutil").printed() == ["2 8589934592 50.0 0.0 107374182400"]
