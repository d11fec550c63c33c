"""A program changes nothing real. An attempt ends the run, even if the program hides the error."""

import json
import os
import select
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from simharness.processes.containment import confinement
from simharness.processes.program.template_process import TemplateKey, warm_template
from simharness.support.errors import EngineAbort
from tests.documents import ROOT
from tests.processes.apps.escaping import IN_C, IN_PYTHON
from tests.processes.running import run


@contextmanager
def unchanged_world() -> Iterator[str]:
    """Yield a real directory with a file and the addresses of three listeners. Afterwards, check that nothing has reached them."""
    with ExitStack() as stack:
        real = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        tcp = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.bind(tcp.getsockname())
        unix = stack.enter_context(socket.create_server(str(real / "unix"), family=socket.AF_UNIX))
        real.joinpath("port").write_text(str(tcp.getsockname()[1]))
        real.joinpath("kept").write_text("data")

        def state() -> dict[str, tuple[int, ...]]:
            statuses = {path.name: path.lstat() for path in real.iterdir()}
            return {name: (s.st_mode, s.st_size, s.st_mtime_ns, s.st_nlink) for name, s in statuses.items()}

        before = state()
        yield str(real)
        assert state() == before
        assert select.select([tcp, udp, unix], [], [], 0)[0] == []


def attempt(name: str) -> str:
    """Let peer `a` try one escape. Return the report, or an empty text if the run ended normally."""
    with unchanged_world() as real:
        try:
            run("escaping:main", peers=("a", "b"), args=[name, real], seconds=2)
        except EngineAbort as abort:
            outcome = (abort.rule, abort.host_id, abort.at_ns), abort.detail.replace(real, "REAL")
        else:
            return ""
    assert outcome[0] == ("program-leaves-simulation", "a", 1_000_000_000), outcome
    return outcome[1]


@pytest.mark.parametrize("name", IN_PYTHON)
def test_python_code_is_stopped_and_reported(name: str) -> None:
    """The audit hook names the line."""
    report = attempt(name)
    assert "escaping.py:" in report
    assert "system call" not in report


def test_the_report_has_the_call_and_the_remedy() -> None:
    """It has no name of a temporary directory, so it is the same in each run."""
    call, _, remedy = attempt("delete").partition(": ")
    assert call.startswith("os.remove('REAL/kept') was stopped at escaping.py:")
    assert remedy.startswith("it would change REAL/kept, which is outside the peer's directory. Use a relative path")
    assert "it would change <directory of a peer>/new," in attempt("other_peer")


@pytest.mark.slow
@pytest.mark.usefixtures("monitored")
@pytest.mark.parametrize("name", IN_C)
def test_c_code_is_stopped_and_reported(name: str) -> None:
    """The engine sees the system call."""
    assert attempt(name).startswith("the system call ")


@pytest.mark.slow
@pytest.mark.usefixtures("monitored")
def test_the_report_of_c_code_has_the_address_and_the_line() -> None:
    """The line is that of the Python code which called the library."""
    report = attempt("c_tcp")
    assert report.startswith("the system call connect(127.0.0.1, port ")
    assert "LIBC.connect(" in report
    assert "use a package that is written in Python" in report


def test_a_refused_child_process_is_a_failure_even_if_it_is_caught() -> None:
    """A scenario may tolerate it, for a program that does without."""
    (failure,) = run("escaping:hides_a_child_process").of("a", "ProgramFailed")
    assert "os.system(b'true') is not simulated" in failure["error"]
    assert failure["signature"].startswith("NotSimulatedError at escaping.py:")
    assert run("escaping:hides_a_child_process", tolerate=["NotSimulatedError"]).failures() == []
    assert run("escaping:hides_a_child_process", tolerate=["OSError"]).failures() != []


def test_harmless_calls_are_no_alarm() -> None:
    """Libraries probe the machine, write to devices and create locks."""
    with unchanged_world() as real:
        ran = run("escaping:harmless", args=[real])
    assert ran.failures() == []
    assert ran.printed() == ["through the device", "True", "True [1, 2]"]


@pytest.mark.parametrize(("name", "opened"), [("append", "kept"), ("c_open", "kept"), ("delete", "."), ("sqlite", ".")])
def test_a_setting_opens_a_path(name: str, opened: str, tmp_path: Path) -> None:
    """`writable` names a file or a directory."""
    tmp_path.joinpath("kept").write_text("data")
    run("escaping:main", args=[name, str(tmp_path)], writable=[str(tmp_path / opened)])
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} != {"kept": "data"}


def test_an_opened_file_opens_nothing_beside_it(tmp_path: Path) -> None:
    """Not even a file whose name starts in the same way."""
    tmp_path.joinpath("ne").touch()
    with pytest.raises(EngineAbort, match="outside the peer's directory"):
        run("escaping:main", args=["create", str(tmp_path)], writable=[str(tmp_path / "ne")])


ON_AN_OLD_KERNEL = """
import errno, json, sys
from simharness.processes.containment import confinement as s
from tests.processes.test_containment import attempt
missing = [(s.JUMP_IF_EQUAL, 0, 1, int(sys.argv[1])), (s.RETURN, 0, 0, s.FAIL | errno.ENOSYS)]
missing += [(s.JUMP_IF_EQUAL, 0, 3, s.NUMBERS["seccomp"]), (s.LOAD, 0, 0, s.ARGUMENTS_AT + 8),
            (s.JUMP_IF_SET, 0, 1, 8), (s.RETURN, 0, 0, s.FAIL | errno.EINVAL)]
assert s.install_filter(missing, 0) == 0
print(json.dumps({name: attempt(name) for name in sys.argv[2:]}))
"""


def attempts_on_an_old_kernel(names: list[str], *, has_landlock: bool) -> dict[str, str]:
    """Try escapes below a filter that removes the notifications of seccomp from the kernel, and perhaps Landlock."""
    command = [sys.executable, "-c", ON_AN_OLD_KERNEL, "9999" if has_landlock else "444", *names]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, timeout=120)
    reports: dict[str, str] = json.loads(done.stdout)
    return reports


@pytest.mark.slow
@pytest.mark.usefixtures("monitored")
def test_python_code_gets_the_same_report_on_an_old_kernel() -> None:
    """The audit hook needs neither Landlock nor seccomp."""
    names = [name for name in IN_PYTHON if name not in {"real_socket", "temporary"}]  # their reports have random parts
    assert attempts_on_an_old_kernel(names, has_landlock=False) == {name: attempt(name) for name in names}


@pytest.mark.slow
@pytest.mark.usefixtures("monitored")
def test_c_code_is_stopped_without_notifications() -> None:
    """Landlock and a plain filter let the calls fail, but nothing reports them. Landlock does not cover `chmod`."""
    if confinement.landlock_version() < 3:
        pytest.skip("needs Landlock")
    names = [name for name in IN_C if name not in {"c_chmod", "c_change_device"}]
    assert attempts_on_an_old_kernel(names, has_landlock=True) == dict.fromkeys(names, "")


@pytest.mark.slow
def test_no_bytecode_is_written_beside_the_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It goes to a temporary directory, so that only the first peer compiles the module."""
    tmp_path.joinpath("compiled_once.py").write_text("def main(): pass\n")
    monkeypatch.chdir(tmp_path)
    run("compiled_once:main.__call__", peers=("a", "b"))
    assert os.listdir(tmp_path) == ["compiled_once.py"]  # noqa: PTH208
    assert len([*warm_template(TemplateKey((), (), (), (), ())).directory.rglob("compiled_once.*.pyc")]) == 1
