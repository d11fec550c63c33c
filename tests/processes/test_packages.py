"""Packages from PyPI run as they are, and the same way twice. Those that are not installed are skipped.

`.ci/nightly packages` installs all of them, and forbids skips.
"""

import importlib.util
import re

import pytest

from simharness.extension import UnavailableError
from tests.documents import ROOT
from tests.processes.running import run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "package", "peers", "line"),
    [
        ("packages:kademlia", "kademlia", 5, "get value"),
        ("packages:websockets", "websockets", 3, "N2 1"),
        ("packages:aiohttp", "aiohttp", 2, "200 {'path': '/n1', 'body': 'x1'}"),
        ("packages:amqtt", "amqtt", 3, "news b'n2 1'"),
        ("packages:pysyncobj", "pysyncobj", 3, "9"),
        ("packages:pysyncobj_ticked", "pysyncobj", 3, "leader n2:4321 7"),
        ("packages:twisted", "twisted", 2, "b'N1'"),
        ("packages:trio", "trio", 2, "b'N1 1'"),
        ("packages:tornado", "tornado", 2, "b'hello n1'"),
        ("packages:requests", "requests", 2, "404 </html>"),
        ("packages:rpyc", "rpyc", 2, "42"),
        ("packages:pyro", "Pyro5", 2, "hello n1"),
        ("packages:paho", "paho", 2, "b'n1'"),
        ("services:aiocoap", "aiocoap", 2, "b'hello n1'"),
        ("services:aioftp", "aioftp", 2, "[('n1.txt', '100000')]"),
        ("services:aioquic", "aioquic", 2, "b'N1'"),
        ("services:aiorpcx", "aiorpcx", 2, "42"),
        ("services:aiosmtpd", "aiosmtpd", 2, "mail from n1@example.org"),
        ("services:asyncssh", "asyncssh", 2, "greet by n1"),
        ("services:asyncua", "asyncua", 2, "7.5"),
        ("services:dns", "dnslib", 2, "example.org. 60 IN A 1.2.3.4"),
        ("services:flask", "flask", 2, 'b\'{"added":"tea"}\\n\''),
        ("services:grpclib", "grpclib", 2, "hello n1"),
        ("services:hypercorn", "hypercorn", 2, "200 /n1 2"),
        ("services:irc", "irc", 2, "n1 joined #tea"),
        ("services:mpyc", "mpyc", 3, "sum 63"),
        ("services:p2pnetwork", "p2pnetwork", 2, "n1 says hello"),
        ("services:pyftpdlib", "pyftpdlib", 2, "226 Transfer complete."),
        ("services:pymodbus", "pymodbus", 2, "[4, 17, 6]"),
        ("services:pysnmp", "pysnmp", 2, "None 0 0 PySNMP engine version 7.1.30"),
        ("services:socketio", "socketio", 2, "greeted n1"),
        ("services:starlette", "starlette", 2, '200 {"hello":"2"}'),
        ("services:telnetlib3", "telnetlib3", 2, "hello n1"),
        ("services:thriftpy2", "thriftpy2", 2, "hello n1"),
        ("services:uvicorn", "uvicorn", 2, "200 /n1 2"),
        ("services:waitress", "waitress", 2, "b'hello /n1'"),
        ("services:zeroconf", "zeroconf", 2, "found web._http._tcp.local."),
    ],
)
def test_a_package_runs_unmodified(program: str, package: str, peers: int, line: str) -> None:
    if importlib.util.find_spec(package) is None:
        raise UnavailableError(f"{package} is not installed")
    names = tuple(f"n{number}" for number in range(peers))
    config = {"max_busy_calls": 2_000_000} if package == "irc" else {}  # its server polls without a pause
    ran = run(program, peers=names, seconds=15, **config)
    assert ran.failures() == []
    assert line in [text for name in names for text in ran.printed(name)]
    assert run(program, peers=names, seconds=15, **config).digest == ran.digest


def test_the_nightly_job_installs_the_documented_versions() -> None:
    page = ROOT.joinpath("docs/systems/tested_software.md").read_text("utf-8").partition("## Servers")[0]
    listed = {f"{name.lower()}=={version}" for name, version in re.findall(r"[|,] ([\w-]+) (\d[\d.]+)", page)}
    assert listed
    assert listed <= set(ROOT.joinpath("tests/processes/apps/requirements.txt").read_text("utf-8").split())
