"""Linux is the oracle: each probe runs on the real kernel and in a peer."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from simharness.processes.net.socket_options import ONLY_DEFAULT, SIMULATED, UNOBSERVABLE, UnknownOptionError, name_of
from tests.documents import ROOT
from tests.processes.apps import kernel_probes
from tests.processes.apps.kernel_probes import LIMITS, PROBES
from tests.processes.running import run

SLOW = ("linger_waits", "user_timeout_with_a_closed_window", "a_second_connect_while_the_first_times_out")
PAGE = " ".join(ROOT.joinpath("docs/reference/programs.md").read_text("utf-8").split())


def has_ipv6_loopback() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")
@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.slow] * (name in SLOW)) for name in PROBES])
def test_a_peer_answers_as_linux_does(name: str, tmp_path: Path) -> None:
    """A probe differs only if the page of limits says so, and a limit that is gone leaves that page."""
    command = [sys.executable, "-I", "-S", kernel_probes.__file__, name]
    if "ipv6" in name and not has_ipv6_loopback():
        pytest.skip("this machine lacks ::1")
    real = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True, timeout=300).stdout
    ran = run("kernel_probes:main", args=[name], seconds=600)
    assert ran.failures() == []
    (simulated,) = ran.printed()
    if name in LIMITS:
        assert simulated != real.strip()
        assert LIMITS[name] in PAGE
    else:
        assert simulated == real.strip()


@pytest.mark.skipif(sys.platform != "linux", reason="the options are those of Linux")
@pytest.mark.parametrize("name", ONLY_DEFAULT)
def test_a_value_that_is_not_simulated_is_refused(name: str) -> None:
    """It would have no effect."""
    for value in (3, (3).to_bytes(4, sys.byteorder)):
        with pytest.raises(UnknownOptionError, match=name):
            name_of(socket.IPPROTO_TCP, getattr(socket, name), value)


def test_the_page_lists_the_options() -> None:
    """Each option that a program may set is named. One that is not simulated has its reason."""
    assert [name for name in (*SIMULATED, *ONLY_DEFAULT) if f"`{name}`" not in PAGE] == []
    rows = [f"| `{'`, `'.join(names)}` | {reason} |" for reason, names in UNOBSERVABLE.items()]
    assert [row for row in rows if row not in PAGE] == []
