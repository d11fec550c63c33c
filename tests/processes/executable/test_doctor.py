"""`simharness doctor`, on machines that really deny what it tries."""

import errno
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import orjson
import pytest

from simharness.processes.tracer.abi.personality import ADDR_NO_RANDOMIZE
from simharness.services.commands.optional_features import OPTIONAL
from tests.cli.test_json import documented, shape
from tests.documents import block, pattern, typed
from tests.processes.executable.sandboxes import Denial, run_command
from tests.processes.executable.support import needs

pytestmark = pytest.mark.slow
_NO_SERVERS = "from simharness.services.system.presets import PRESETS; PRESETS.clear()"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def checks_of(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    assert not done.stderr
    return {check["name"]: check for check in orjson.loads(done.stdout)["checks"]}


@needs("postgres", "redis-server", "etcd")
def test_a_machine_that_runs_executables(tmp_path: Path) -> None:
    done = run_command("doctor", "--json")
    report, checks = orjson.loads(done.stdout), checks_of(done)
    assert (done.returncode, report["executables"], shape(report)) == (0, True, documented("doctor"))
    runs = ("Python programs", "a run of an executable", "a run from a snapshot")
    assert [checks[name]["problem"] for name in (*runs, "System V memory", "working directory")] == [""] * 5
    assert [server for server in report["servers"] if server["path"] and not server["version"]] == []
    assert list(tmp_path.iterdir()) == []


def test_the_default_profile_of_docker() -> None:
    """Of the calls that the tracer makes, it denies these."""
    denials = [Denial("personality", errno.EPERM, (ADDR_NO_RANDOMIZE,)), Denial("pidfd_getfd"), Denial("kcmp")]
    (shown,) = typed(block("docs/how-to/run_on_macos_and_windows.md", "doctor", "in Docker").text)
    done = run_command("doctor", denials=denials, before=_NO_SERVERS)
    assert (done.returncode, done.stderr) == (shown.code, "")
    assert re.fullmatch(pattern(shown.output), done.stdout, re.DOTALL), done.stdout
    assert "a run of an executable" not in done.stdout


def test_executables_run_without_the_optional_features() -> None:
    """A process can have only one listener for seccomp notifications. WSL takes it in this way."""
    denials = [Denial(call, errno.ENOSYS) for call in ("landlock_create_ruleset", "shmget", "kcmp")]
    before = f"{_NO_SERVERS}; assert install_filter([], 8) > 0; open('.simharness', 'w').close()"
    done = run_command("doctor", "--json", denials=denials, before=before)
    statuses = {name: check["status"] for name, check in checks_of(done).items()}
    lacking = ("Landlock", "seccomp notifications", "System V memory", "working directory", "a run from a snapshot")
    assert [statuses[name] for name in lacking] == ["warning"] * 5
    assert (done.returncode, statuses["a run of an executable"]) == (0, "ok")


def test_a_call_that_only_a_run_makes() -> None:
    done = run_command("doctor", "--json", denials=[Denial("sched_setaffinity")], before=_NO_SERVERS)
    check = checks_of(done)["a run of an executable"]
    assert (done.returncode, check["status"], "sched_setaffinity" in check["problem"]) == (2, "failed", True)


def test_a_temporary_directory_with_noexec(tmp_path: Path) -> None:
    mounted = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -t tmpfs -o "$0" none "$TMPDIR" && "$@"']
    env = {**os.environ, "TMPDIR": str(tmp_path)}
    if subprocess.run([*mounted, "exec", "true"], env=env, capture_output=True, check=False).returncode:
        pytest.skip("needs user namespaces")
    index = [feature.name for feature in OPTIONAL].index("temporary directory")
    code = f"from simharness.services.commands.optional_features import OPTIONAL; print(OPTIONAL[{index}].problem(), end='')"
    allowed, denied = (
        subprocess.check_output([*mounted, option, sys.executable, "-c", code], env=env, text=True)
        for option in ("exec", "noexec")
    )
    assert (allowed, "Set TMPDIR" in denied) == ("", True)
