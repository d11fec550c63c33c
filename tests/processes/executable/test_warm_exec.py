"""A Python child that its launcher's arguments name starts from the template. A cold start is the oracle."""

import sys
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from simharness.processes.tracer.shared import site_hook
from tests.processes.executable.support import python, run, shell
from tests.processes.executable.test_copies import ColdRun

pytestmark = pytest.mark.slow
LAUNCHER = """
import os, signal, subprocess, sys, time
import library
options = dict(env=dict(os.environ, RANK="1"), input="text", capture_output=True, text=True, start_new_session=True)
command = [sys.executable, "-u", *sys.argv[1:]]
{change}
child = subprocess.run(command, umask=0o027, **options)
print(child.stdout, child.returncode, child.stderr.splitlines()[-1:])
"""
PREAMBLE = "import sys\nprint('library' in sys.modules)\n"


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty working directory, and an installed module that reads a variable."""
    packages = tmp_path / "site-packages"
    (packages / "library-1.dist-info").mkdir(parents=True)
    (packages / "library.py").write_text("import os\nLEVEL = os.environ.get('LEVEL')")
    monkeypatch.syspath_prepend(packages)
    monkeypatch.chdir(tmp_path)


def launcher(child: str, *words: str, change: str = "") -> dict[str, Any]:
    """Return a peer whose child first prints whether it has started warm."""
    Path("child.py").write_text(PREAMBLE + dedent(child))
    return python("-c", LAUNCHER.format(change=change), *(words or ["child.py"]), files={"child.py": "child.py"})


@pytest.mark.parametrize("words", [("child.py", "-x"), ("-m", "child", "é")])
def test_a_warm_child_sees_what_a_cold_one_sees(words: tuple[str, ...]) -> None:
    child = """
        import os, pathlib
        print(sys.argv, sys.orig_argv, sys.path, __name__, os.getcwd(), os.umask(0), sys.stdin.read())
        print(sorted(item for item in os.environ.items() if item[0] != "GLIBC_TUNABLES"))
        print([(stream.name, stream.mode, stream.seekable(), stream.errors) for stream in (sys.stdin, sys.stderr)])
        print(os.getsid(0) == os.getpid(), os.getpid() - os.getppid(), os.listdir("/dev/fd"), os.get_inheritable(1))
        print(pathlib.Path("/proc/self/cmdline").read_bytes(), b"RANK=1" in pathlib.Path("/proc/self/environ").read_bytes())
        raise ValueError("bug")
    """
    warm = run({"a": launcher(child, *words)})
    cold = run({"a": launcher(child, *words, change="signal.signal(signal.SIGUSR1, signal.SIG_IGN)")})
    assert (warm.printed()[0], cold.printed()[0]) == ("True", "False")
    assert warm.printed()[1:] == cold.printed()[1:]
    assert warm.printed()[-1] == " 1 ['ValueError: bug']"
    signatures = [[event["signature"] for event in ran.of("a", "ProgramFailed")] for ran in (warm, cold)]
    assert signatures[0] == signatures[1] != []


@pytest.mark.parametrize(
    ("child", "change"),
    [
        ("", "options['env']['LEVEL'] = '1'"),
        ("", "options['env']['PYTHONOPTIMIZE'] = '1'"),
        ("", "del options['env']['TZ']"),
        ("", "options['pass_fds'] = os.pipe()"),
        ("", "os.mkdir('other'); os.link('child.py', 'other/child.py'); options['cwd'] = 'other'"),
        ("", "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])"),
        ("", "command.insert(1, '-O')"),
        ("", "command.append('other')"),
        ("import os\nos.environ['LEVEL'] = '1'", ""),
        ("sys.path.insert(0, 'vendor')", ""),
    ],
)
def test_a_child_that_a_copy_cannot_replace_starts_cold(child: str, change: str) -> None:
    ran = run({"a": launcher(child, change=change)})
    assert ran.printed() == ["False", " 0 []"]


def test_the_child_of_a_setup_step_starts_cold() -> None:
    """The step must record each file that it reads."""
    peer = launcher("open('done', 'w').write(str('library' in sys.modules))")
    reader = [sys.executable, "-c", "print(open('done').read())"]
    assert run({"a": peer | {"setup": [peer["command"]], "command": reader}}).printed() == ["False"]


def test_children_draw_their_own_numbers_also_from_a_snapshot() -> None:
    """The first child is frozen while it sleeps, and a branch starts the second."""
    change = "time.sleep(1); subprocess.run(command)"
    cold = ColdRun({"a": launcher("import random, time\ntime.sleep(1)\nprint(random.random())", change=change)})
    first_is_warm, first_number, second_is_warm, second_number, _status = cold.ran.printed()
    assert first_is_warm == second_is_warm == "True"
    assert first_number != second_number
    assert cold.check_branches(cold.first_after(1_500_000_000)) == []


@pytest.mark.nightly
def test_a_child_is_warm_even_if_its_template_was_evicted() -> None:
    """Otherwise a run would depend on earlier runs."""
    others = {f"p{number}": python("-c", "", env={"NUMBER": str(number)}) for number in range(16)}
    assert run({"a": launcher("", change="time.sleep(1)"), **others}).printed() == ["True", " 0 []"]


def test_our_own_imports_take_no_virtual_time_in_a_cold_child(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a change to our modules would change the digests of saved scenarios."""
    code = 'import sys, time; print(time.time_ns(), hash(object())); print("ftplib" in sys.modules)'
    peer = shell(f"{sys.executable} -c '{code}'; true")
    monkeypatch.setattr(site_hook, "describe", site_hook.describe.__wrapped__)
    usual = run({"a": peer}).printed()
    more_imports = site_hook._ATTACH_CODE.replace("import PythonProcess", "import PythonProcess; import ftplib")
    monkeypatch.setattr(site_hook, "_ATTACH_CODE", more_imports)
    assert usual[1] == "False"
    assert run({"a": peer}).printed() == [usual[0], "True"]
