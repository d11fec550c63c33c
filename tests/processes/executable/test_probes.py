"""Linux is the oracle: each probe runs on the real kernel and under the tracer."""

import subprocess
import tempfile
from functools import partial

import pytest

from simharness.processes.tracer.abi.native import CALL_NUMBERS
from tests.documents import ROOT
from tests.processes.apps import kernel_probes
from tests.processes.executable import support
from tests.processes.executable.support import run
from tests.processes.test_kernel_probes import has_ipv6_loopback

pytestmark = pytest.mark.slow
python = partial(support.python, turn_seconds=600)  # under QEMU on a busy machine, a turn can take over a minute
SCRIPT = str(ROOT / "tests/processes/apps/system_probes.py")
LIMITS = {
    "linger_waits": "`close` does not wait for `SO_LINGER`",
    "an_option_that_is_not_simulated": "a socket option that is not simulated",
    "descriptors_run_out": "Resource limits are remembered, but not enforced",
    "small_writes_wait_for_an_acknowledgement": "limits of the network",
    "datagram_to_a_closed_port": "limits of the network",
    "urgent_data": "limits of the network",
}
"""The probes that differ, each with the words of docs/reference/executables.md that say so."""


def results(*arguments: str, tolerate: tuple[str, ...] = ()) -> list[dict[str, str]]:
    """Return the result of each probe on Linux, and under the tracer."""
    config = python("-S", SCRIPT, *arguments, tolerate=list(tolerate))
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # short enough for the names of Unix sockets
        real = subprocess.run(config["command"], cwd=directory, capture_output=True, text=True, check=True, timeout=600)
    ran = run({"a": config}, seconds=3_000)
    assert (ran.of("a", "ProgramFailed"), real.stderr) == ([], "")
    assert "hangs" not in real.stdout
    return [dict(line.partition(" ")[::2] for line in lines) for lines in (real.stdout.splitlines(), ran.printed())]


def test_processes_signals_and_files_are_as_on_linux() -> None:
    exits = [f"exit status {status}" for status in (1, 3, 5, 6, 7)] + [
        f"exit signal {number}" for number in (9, 13, 15)
    ]
    real, simulated = results("system_probes", tolerate=tuple(exits))  # children answer through their ends
    assert len(real) >= 50
    assert simulated == real


def test_the_probes_of_programs_hold_for_executables() -> None:
    """A probe differs only if the page says so."""
    names = [name for name in kernel_probes.PROBES if "ipv6" not in name or has_ipv6_loopback()]
    real, simulated = results("kernel_probes", *names, tolerate=("MSG_OOB or MSG_FASTOPEN",))
    assert {name for name in names if simulated[name] != real[name]} == set(LIMITS)
    page = " ".join(ROOT.joinpath("docs/reference/executables.md").read_text("utf-8").split())
    assert [words for words in LIMITS.values() if words not in page] == []


def test_a_loop_on_the_clock_ends_soon() -> None:
    """MariaDB spins for two seconds at its start, to measure its clocks."""
    code = "import time\nend, count = time.time() + 0.2, 0\nwhile time.time() < end: count += 1\nprint(count)"
    (count,) = run({"a": python("-S", "-c", code)}).printed()
    assert 3_000 < int(count) < 7_000


def test_no_timeout_expires_in_real_time() -> None:
    """A timeout that the real kernel ends takes no virtual time. Under load, that also happens to longer ones."""
    lines = run({"a": python("-S", str(ROOT / "tests/processes/apps/short_timeouts.py"))}).printed()
    is_early = {call: int(excess_ns) < 0 for call, excess_ns in map(str.split, lines)}
    assert is_early == {"sigtimedwait": False, "ppoll": False, "pselect": False, "recv": False}


def test_a_refused_socket_option_is_shown() -> None:
    """The guest may hide the error, so it is an event."""
    ran = run(
        {"a": python("-S", "-c", "import _socket\ntry: _socket.socket().setsockopt(1, 18, 9)\nexcept OSError: pass")}
    )
    assert [event["signature"] for event in ran.of("a", "ProgramErrorTolerated")] == ["the socket option SO_RCVLOWAT"]
    assert not ran.failures()


def test_what_is_not_simulated_fails_the_run() -> None:
    """It does so even if the guest ignores the error."""
    attempts = {
        "system call msgget": "LIBC.msgget(0, 0o1600)",
        "control message 61 of level 1": "socket(AF_INET, SOCK_DGRAM).sendmsg([b'x'], [(1, 61, bytes(8))], 0, HERE)",
        "control message 2 of level 1": "socketpair()[0].sendmsg([b'x'], [(1, SCM_CREDENTIALS, bytes(12))])",
        "futex with priority inheritance": f"LIBC.syscall({CALL_NUMBERS['futex']}, bytes(4), 6, 0, None)",
        "a signal to all processes": "os.kill(-1, 0)",
        "signal SIGSTOP": "signal.raise_signal(signal.SIGSTOP)",
    }
    head = "import ctypes, os, signal\nfrom socket import *\nLIBC, HERE = ctypes.CDLL(None), ('127.0.0.1', 1)\n"
    code = head + "".join(f"try: {attempt}\nexcept OSError: pass\n" for attempt in attempts.values())
    assert [event["signature"] for event in run({"a": python("-c", code)}).of("a", "ProgramFailed")] == list(attempts)


def assert_prints_as_on_linux(code: str) -> None:
    config = python("-S", "-c", code)
    real = subprocess.run(config["command"], capture_output=True, text=True, check=True, timeout=600)
    assert run({"a": config}).printed() == real.stdout.splitlines()


def test_execve_deletes_posix_timers_and_keeps_alarms() -> None:
    assert_prints_as_on_linux(f"""
import ctypes, os, sys
libc, timer = ctypes.CDLL(None), ctypes.c_int()
libc.alarm(1000)
assert libc.syscall({CALL_NUMBERS["timer_create"]}, 1, None, ctypes.byref(timer)) == 0
check = "print(libc.syscall({CALL_NUMBERS["timer_delete"]}, %d), libc.alarm(0) > 0)" % timer.value
os.execl(sys.executable, sys.executable, "-S", "-c", "import ctypes; libc = ctypes.CDLL(None); " + check)
""")


def test_an_unknown_clock_is_refused() -> None:
    assert_prints_as_on_linux("""
import ctypes
libc = ctypes.CDLL(None)
buffer = ctypes.create_string_buffer(16)
for clock in (1, 2, 3, -6, 10, 99):
    print(libc.clock_gettime(clock, buffer), libc.clock_getres(clock, buffer), libc.timer_create(clock, None, buffer))
print(libc.clock_nanosleep(99, 0, bytes(16), None), libc.timerfd_create(99, 0))
""")
